//! The parts of an installation that are not imported as they are.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use serde::Serialize;

use crate::view::plural;

/// The name under which a line of a password file is reported.
pub(super) const PASSWORD_LINE: &str = "password line";

/// The reason to skip a directive that is outside every `listener` section.
pub(super) const DEFAULT_LISTENER_ONLY: &str = "it applies only to mosquitto's default listener, which is left \
    out; add `port 1883` to import that listener, or move the line below a `listener` line";

/// A line of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Place {
    file: String,
    line: usize,
}

impl Place {
    pub(super) fn new(file: &Path, line: usize) -> Place {
        Place { file: file.display().to_string(), line }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A remark about one line. It omits the line's value, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Finding {
    #[serde(flatten)]
    place: Place,
    directive: String,
    reason: String,
}

impl Finding {
    pub(super) fn new(place: &Place, directive: &str, reason: impl Into<String>) -> Finding {
        Finding { place: place.clone(), directive: directive.to_owned(), reason: reason.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.place, self.directive, self.reason)
    }
}

/// All remarks about an installation.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Findings {
    /// Lines that have no effect in Revoq.
    pub(crate) not_imported: BTreeSet<Finding>,
    /// Lines that are imported with another behavior.
    pub(crate) differences: BTreeSet<Finding>,
    /// Reasons to import nothing.
    pub(crate) errors: BTreeSet<String>,
    /// Bridges and topics that are left out, and other problems of bridges.
    pub(crate) bridge_warnings: BTreeSet<String>,
}

impl Findings {
    /// Summarizes the omissions that lock clients out or stop messages.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let kinds = [(&[PASSWORD_LINE][..], "password"), (&["listener", "port"], "listener")];
        let warning = |(names, noun): (&[&str], &str)| {
            let omitted: Vec<_> =
                self.not_imported.iter().filter(|it| names.contains(&it.directive.as_str())).collect();
            let count = plural(omitted.len() as u64, noun);
            Some(format!("the clients of {count} cannot connect, starting with {}", omitted.first()?))
        };
        let strays = self.not_imported.iter().filter(|it| it.reason == DEFAULT_LISTENER_ONLY);
        let others = strays.map(ToString::to_string).chain(self.bridge_warnings.iter().cloned());
        kinds.into_iter().filter_map(warning).chain(others).collect()
    }

    /// Records that a bridge, or one of its topics, is not imported.
    pub(super) fn skip_forwarding(&mut self, finding: Finding) {
        self.bridge_warnings.insert(finding.to_string());
        self.skip(finding);
    }

    pub(super) fn skip(&mut self, finding: Finding) {
        self.not_imported.insert(finding);
    }

    pub(super) fn differ(&mut self, finding: Finding) {
        self.differences.insert(finding);
    }

    pub(super) fn refuse(&mut self, reason: impl fmt::Display) {
        self.errors.insert(format!("{reason}"));
    }

    /// Returns the value, or records the error.
    pub(super) fn require<T>(&mut self, result: Result<T, impl fmt::Display>) -> Option<T> {
        result.map_err(|reason| self.refuse(reason)).ok()
    }
}
