//! Logging setup for the server binaries.

use std::io::{IsTerminal as _, stderr};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

/// The log filter that is used if the operator sets none.
pub const DEFAULT_FILTER: &str = "info";

/// Prepended to every filter. It silences openraft, which logs routine events (such as a request during
/// shutdown) as errors; `revoq-consensus` logs the faults that need attention. A filter that names the
/// `openraft` target overrides this default. Other errors are logged unless the filter sets a level, because a
/// misspelled level is a valid target. `object_store` is silenced too: it logs each retry of a request whose
/// failure the archiver reports.
const BASE_FILTER: &str = "error,openraft=off,object_store=off";

/// The target of the control plane's process, and those of the crates that it consists of.
const CONTROL_TARGET: &str = "revoq_control";
const CONTROL_PARTS: [&str; 4] = ["revoq_integrations", "revoq_operations", "revoq_replica", "revoq_web"];

/// The log filter is not valid.
#[derive(Debug, thiserror::Error)]
#[error("{0}; expected a filter such as info or revoq_broker=debug,info")]
pub struct Error(ParseError);

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For people. It has colors only on a terminal, and only if `NO_COLOR` is not set.
    Text,
    /// One object for each line, with the event's fields beside `timestamp`, `level`, `target` and `message`.
    Json,
}

impl Format {
    /// Reads the format from an environment variable, which may be unset or empty.
    ///
    /// # Errors
    /// Returns a message if the value is neither `text` nor `json`.
    pub fn from_variable(name: &str) -> Result<Format, String> {
        let value = std::env::var_os(name).unwrap_or_default();
        match value.to_string_lossy().trim().to_ascii_lowercase().as_str() {
            "" | "text" => Ok(Format::Text),
            "json" => Ok(Format::Json),
            other => Err(format!("{name}: `{other}` is not a log format; use text or json")),
        }
    }
}

/// Logs the events that match `filter` to standard error.
///
/// # Errors
/// Fails if `filter` is not valid [`EnvFilter`] syntax. Errors are logged even then, so the caller can log this one.
///
/// # Panics
/// Panics if it is called twice.
pub fn init(filter: &str, format: Format) -> Result<(), Error> {
    let (filter, result) = match parse(filter) {
        Ok(filter) => (filter, Ok(())),
        Err(error) => (EnvFilter::new(BASE_FILTER), Err(error)),
    };
    let has_color =
        stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr);
    // A failed write would be reported with `eprintln!`, which panics once the terminal or pipe is closed.
    let subscriber = subscriber.log_internal_errors(false);
    match format {
        Format::Text => subscriber.with_ansi(has_color).init(),
        Format::Json => subscriber.with_ansi(false).json().flatten_event(true).with_span_list(false).init(),
    }
    result
}

fn parse(filter: &str) -> Result<EnvFilter, Error> {
    let filter = if filter.is_empty() { DEFAULT_FILTER } else { filter };
    let directives =
        filter.split(',').map(|part| if part.eq_ignore_ascii_case("warning") { "warn" } else { part });
    let filter = directives.collect::<Vec<_>>().join(",");
    EnvFilter::try_new(format!("{BASE_FILTER}{},{filter}", control_directives(&filter))).map_err(Error)
}

/// Repeats the directives for `revoq_control` for each part of the control plane. Each starts with a comma.
fn control_directives(filter: &str) -> String {
    let levels = filter.split(',').filter_map(|directive| directive.strip_prefix(CONTROL_TARGET));
    let levels = levels.filter(|level| level.is_empty() || level.starts_with('='));
    levels.flat_map(|level| CONTROL_PARTS.map(|part| format!(",{part}{level}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_level_does_not_hide_errors() {
        for (filter, level) in [("WARNING", "warn"), ("verbose", "error"), ("", "info"), ("off", "off")] {
            let parsed = parse(filter).expect("the filter is valid").to_string();
            let levels: Vec<_> = parsed.split(',').filter(|directive| !directive.contains('=')).collect();
            assert_eq!(levels, [level], "{parsed}");
        }
    }

    #[test]
    fn the_level_of_revoq_control_applies_to_all_of_the_control_plane() {
        let parts = ",revoq_integrations=debug,revoq_operations=debug,revoq_replica=debug,revoq_web=debug";
        assert_eq!(control_directives("info,revoq_control=debug"), parts);
        assert_eq!(control_directives("revoq_control::grpc=debug,revoq_broker=debug"), "");
    }
}
