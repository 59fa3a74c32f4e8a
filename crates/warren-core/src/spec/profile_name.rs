//! The names of profiles, and what each is for.

use std::fmt;
use std::str::FromStr;

/// The name of a profile.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ProfileName {
    /// The default settings.
    Default,
    /// For language models, which take minutes to load and stream long responses.
    Llm,
    /// A warm-up without traffic, then increasing traffic weights.
    Progressive,
    /// Half-hour stages, and an approval before the new revision gets all traffic.
    Enterprise,
    /// Blue-green with two full sets of tasks, one switch, and five minutes of monitoring.
    Bluegreen5m,
}

impl ProfileName {
    /// All profiles.
    pub const ALL: [Self; 5] =
        [Self::Default, Self::Llm, Self::Progressive, Self::Enterprise, Self::Bluegreen5m];

    /// Describes the purpose of the profile in one sentence.
    #[must_use]
    pub const fn about(self) -> &'static str {
        match self {
            Self::Default => {
                "rolling, one task at a time; as a canary 10%, 25%, 50%, 100% for 5m each"
            }
            Self::Llm => "canary for models: half an hour to load, ten minutes to finish streams",
            Self::Progressive => {
                "canary in growing steps: 2m at 0%, 5%, 20%, then 20 points every 5m"
            }
            Self::Enterprise => "canary in half-hour stages, with an approval before 100%",
            Self::Bluegreen5m => {
                "blue-green: one switch, watched for 5m, then the old version stops"
            }
        }
    }
}

impl fmt::Display for ProfileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => "default",
            Self::Llm => "llm",
            Self::Progressive => "progressive",
            Self::Enterprise => "enterprise",
            Self::Bluegreen5m => "bluegreen-5m",
        })
    }
}

impl FromStr for ProfileName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|name| name.to_string() == text).ok_or_else(|| {
            let all = Self::ALL.map(|name| name.to_string()).join(", ");
            format!("there is no profile {text:?}: write one of {all}")
        })
    }
}
