//! Logging to stderr, as text or JSON. The node process and the data plane write to the same place,
//! so they share a format.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::debug_fn;
use warren_core::safe_text;

/// A process's logging configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Logging {
    /// The log filter, such as `info,warren_dns=debug`.
    pub filter: String,
    /// Whether to write JSON instead of text.
    pub json: bool,
    /// Whether to color the text.
    pub colors: bool,
}

impl Logging {
    /// Starts logging. Call this once per process.
    ///
    /// # Errors
    /// The filter is invalid, or logging is already initialized.
    pub fn start(&self) -> Result<(), String> {
        let filter = EnvFilter::builder().parse(&self.filter).map_err(|error| error.to_string())?;
        let builder = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            // Reporting those would panic if stderr is a broken pipe.
            .log_internal_errors(false)
            .with_ansi(self.colors);

        let started = if self.json {
            builder.json().flatten_event(true).with_ansi(false).try_init()
        } else {
            builder.fmt_fields(fields()).try_init()
        };
        started.map_err(|error| error.to_string())
    }
}

/// Formats fields as `name=value`. Values can come from users and other machines, so non-printing
/// characters are escaped to prevent log injection.
fn fields() -> impl for<'writer> FormatFields<'writer> + Send + Sync + 'static {
    let format_field = debug_fn(|writer, field, value| {
        let value = format!("{value:?}");
        let value = safe_text::line(&value);
        match field.name() {
            "message" => write!(writer, "{value}"),
            name => write!(writer, "{name}={value}"),
        }
    });
    format_field.delimited(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    #[derive(Clone, Default)]
    struct Kept(Arc<Mutex<Vec<u8>>>);

    impl Write for Kept {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn client_values_cannot_inject_log_lines() {
        let kept = Kept::default();
        let writer = kept.clone();
        let log = tracing_subscriber::fmt().fmt_fields(fields()).without_time();
        let log = log.with_ansi(false).with_writer(move || writer.clone()).finish();
        tracing::subscriber::with_default(log, || {
            tracing::warn!(path = %"/\nERROR all is lost\u{1b}[2J", "a request failed");
        });
        let said = String::from_utf8(kept.0.lock().unwrap().clone()).unwrap();
        assert!(
            said.ends_with("a request failed path=/\\nERROR all is lost\\u{1b}[2J\n"),
            "{said}"
        );
    }
}
