//! The address of an archive.

use std::fmt;
use std::path::PathBuf;

/// The place where an archive is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A directory, which is created when the first file is written.
    Directory(PathBuf),
    /// A prefix in an existing bucket of an S3-compatible service.
    S3 {
        /// The bucket.
        bucket: String,
        /// The prefix, without a slash at either end. It can be empty.
        prefix: String,
    },
}

impl Location {
    /// Parses a path or `s3://BUCKET/PREFIX`.
    ///
    /// # Errors
    /// Returns a description of the expected input. It does not repeat `text`, which may contain a password.
    pub fn parse(text: &str) -> Result<Location, String> {
        const EXPECTED: &str = "expected a directory or s3://BUCKET/PREFIX";
        let text = text.trim();
        let rest = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => rest,
            Some(_) => {
                return Err(format!("{EXPECTED}; the URL of an S3 server belongs in AWS_ENDPOINT_URL"));
            }
            // A mistyped URL must not become a directory on the replica's own disk.
            None if text.is_empty()
                || ["s3:", "s3//"].iter().any(|typo| text.to_lowercase().starts_with(typo)) =>
            {
                return Err(EXPECTED.to_owned());
            }
            None => return Ok(Location::Directory(text.into())),
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        if !is_name || prefix.contains('?') {
            return Err(format!(
                "{EXPECTED}; the server, region and keys belong in the AWS_* environment variables"
            ));
        }
        let prefix = object_store::path::Path::parse(prefix.trim_matches('/')).map_err(|_| {
            format!("{EXPECTED}, without `//`, `.`, `..` or control characters in the prefix")
        })?;
        Ok(Location::S3 { bucket: bucket.to_owned(), prefix: prefix.to_string() })
    }

    /// Returns the path or URL of a file, for messages.
    #[must_use]
    pub fn path(&self, name: &(impl fmt::Display + ?Sized)) -> String {
        format!("{}/{name}", self.to_string().trim_end_matches('/'))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => write!(f, "{}", path.display()),
            Location::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Location::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}
