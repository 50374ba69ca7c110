//! Reads the files of bulk changes: certificates to import, and lists of certificates to revoke.
mod bundle;
mod certificates;
mod denials;
mod manifest;
mod revocations;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

pub use certificates::{CertificateListOptions, ListedCertificate, parse_certificates, read_certificates};
pub use revocations::{RevocationListOptions, RevocationTarget, SerialFormat, parse_revocations};

use crate::view::plural;

/// The maximum number of errors to show. The rest are only counted.
const SHOWN_MAX: usize = 100;

/// A place in the input.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The file.
    pub file: Arc<Path>,
    /// The line number, starting at 1; 0 for the whole file.
    pub line: usize,
}

impl Location {
    /// The location of a whole file.
    #[must_use]
    pub fn of(file: &Path) -> Location {
        Location { file: file.into(), line: 0 }
    }

    fn at(&self, line: usize) -> Location {
        Location { file: Arc::clone(&self.file), line }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}", self.file.display()),
            line => write!(f, "{}, line {line}", self.file.display()),
        }
    }
}

/// The errors in the input, and the parts of it that were skipped.
#[derive(Debug, Default)]
pub struct Findings {
    /// The entries that cannot be used, with the reasons.
    pub errors: Vec<(Location, String)>,
    /// Interpretations that the user may not have intended.
    pub notes: Vec<String>,
    /// Whether an error concerns a status. The certificate that it denies may be elsewhere in the input, so it cannot be skipped.
    pub may_hide_denial: bool,
}

impl Findings {
    /// Records an error.
    pub fn reject(&mut self, location: Location, reason: impl fmt::Display) {
        self.errors.push((location, reason.to_string()));
    }

    /// Records an error in something that may deny a certificate.
    fn reject_status(&mut self, location: Location, reason: impl fmt::Display) {
        self.may_hide_denial = true;
        self.reject(location, reason);
    }

    fn skipped(&mut self, locations: &[Location], noun: &str, description: &str) {
        if let Some(first) = locations.first() {
            let count = plural(locations.len() as u64, noun);
            self.notes.push(format!("Skipped {count} {description} (first: {first})."));
        }
    }
}

/// Lists the errors in the order of the input, each on a new line.
impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut errors: Vec<_> = self.errors.iter().collect();
        errors.sort();
        errors
            .iter()
            .take(SHOWN_MAX)
            .try_for_each(|(location, reason)| write!(f, "\n{location}: {reason}"))?;
        match errors.len().saturating_sub(SHOWN_MAX) {
            0 => Ok(()),
            more => write!(f, "\nand {more} more"),
        }
    }
}
