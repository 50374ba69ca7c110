//! Reads the replicas' secret from the environment.

use revoq_proto::secret::Secret;

use crate::error::Error;

const SECRET_VARIABLE: &str = "REVOQ_CONTROL_SECRET";
const SECRET_FILE_VARIABLE: &str = "REVOQ_CONTROL_SECRET_FILE";

/// Returns the replicas' secret that was `given`, or else the one in the file that `REVOQ_CONTROL_SECRET_FILE` names.
pub(crate) fn or_file(given: Option<Secret>) -> Result<Option<Secret>, Error> {
    let Some(path) = std::env::var_os(SECRET_FILE_VARIABLE).filter(|path| !path.is_empty()) else {
        return Ok(given);
    };
    let failed = |problem: String| Error::Usage(format!("{SECRET_FILE_VARIABLE}: {problem}"));
    if given.is_some() {
        return Err(failed(format!("--secret or {SECRET_VARIABLE} is also set; give only one")));
    }
    let text = revoq_proto::input::read_text(path.as_ref()).map_err(|error| failed(error.to_string()))?;
    Secret::parse(&text).map(Some).map_err(failed)
}

/// Reads the replicas' secret from its variable, or from the file that another variable names.
pub(crate) fn from_environment() -> Result<Option<Secret>, Error> {
    let given = std::env::var_os(SECRET_VARIABLE).map(|text| Secret::parse(&text.to_string_lossy()));
    or_file(given.transpose().map_err(|problem| Error::Usage(format!("{SECRET_VARIABLE}: {problem}")))?)
}
