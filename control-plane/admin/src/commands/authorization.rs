//! The flags that set the `Authorization` header of a webhook or a JWKS URL.
use std::path::PathBuf;

use clap::Args;

use crate::error::Error;
use crate::files;

#[derive(Debug, Args)]
pub(super) struct AuthorizationArgs {
    /// Send the line in this file, such as 'Bearer TOKEN', as the Authorization header; - for standard input
    #[arg(long, value_name = "FILE")]
    authorization_file: Option<PathBuf>,
    /// Remove the Authorization header
    #[arg(long, conflicts_with = "authorization_file")]
    no_authorization: bool,
}

impl AuthorizationArgs {
    /// Returns the field of the request, in which an empty string removes the header.
    pub(super) fn read(&self) -> Result<Option<String>, Error> {
        let Some(path) = &self.authorization_file else { return Ok(self.no_authorization.then(String::new)) };
        let text = files::read_text(path)?;
        if text.trim().is_empty() {
            return Err(Error::Usage(format!(
                "{} is empty; to remove the header, use --no-authorization",
                path.display()
            )));
        }
        Ok(Some(text))
    }
}
