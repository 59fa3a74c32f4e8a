//! The setting `update.smoke`.

use std::fmt;
use std::str::FromStr;

/// The maximum length of one path. Every assignment of a new task carries all of them.
const PATH_BYTES_MAX: usize = 256;

/// Which pages the smoke test requests. Its text form is `on`, `off`, or paths separated by spaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Smoke {
    /// None. Tasks still have to listen.
    Off,
    /// The front page.
    On {
        /// Further paths, each of which must work.
        paths: Vec<String>,
    },
}

impl Smoke {
    /// The maximum number of further paths.
    pub const PATHS_MAX: usize = 6;
}

impl Default for Smoke {
    fn default() -> Self {
        Self::On { paths: Vec::new() }
    }
}

impl FromStr for Smoke {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let paths: Vec<_> = match text {
            "off" => return Ok(Self::Off),
            "on" => Vec::new(),
            _ => text.split_whitespace().map(str::to_owned).collect(),
        };

        for path in &paths {
            let is_printable = path.bytes().all(|byte| byte.is_ascii_graphic());
            if !path.starts_with('/') || !is_printable || path.len() > PATH_BYTES_MAX {
                return Err(format!(
                    "{path:.80?} is not valid: write on, off, or paths as in `/login /cart`"
                ));
            }
        }
        if paths.len() > Self::PATHS_MAX {
            return Err(format!("write at most {} paths", Self::PATHS_MAX));
        }
        Ok(Self::On { paths })
    }
}

impl fmt::Display for Smoke {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::On { paths } if paths.is_empty() => f.write_str("on"),
            Self::On { paths } => f.write_str(&paths.join(" ")),
        }
    }
}
