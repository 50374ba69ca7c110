//! Logging setup for the server binaries.

use std::io::{IsTerminal as _, stderr};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::ParseError;

/// The log filter that is used if the operator sets none.
pub const DEFAULT_FILTER: &str = "info";

/// Prepended to every filter. It silences openraft, which logs routine events (such as a request during
/// shutdown) as errors; `revoq-consensus` logs the faults that need attention. A filter that names the
/// `openraft` target overrides this default.
const BASE_FILTER: &str = "openraft=off";

/// The log filter is not valid.
#[derive(Debug, thiserror::Error)]
#[error("{0}; expected a filter such as info or revoq_broker=debug,info")]
pub struct Error(ParseError);

/// Logs the events that match `filter` to standard error, in color only if that is a terminal and `NO_COLOR`
/// is not set.
///
/// # Errors
/// Fails if `filter` is not valid [`EnvFilter`] syntax.
///
/// # Panics
/// Panics if it is called twice.
pub fn init(filter: &str) -> Result<(), Error> {
    let filter = if filter.is_empty() { DEFAULT_FILTER } else { filter };
    let filter = EnvFilter::try_new(format!("{BASE_FILTER},{filter}")).map_err(Error)?;
    let has_color =
        stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(stderr).with_ansi(has_color).init();
    Ok(())
}
