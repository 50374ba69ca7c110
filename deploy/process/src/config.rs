//! Loads the configuration of a process. In order of precedence: flags, environment, TOML file, defaults.
//!
//! Every value is converted to text first, so that one parser per [`Key`] serves all sources.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use revoq_proto::input;
use toml::{Table, Value};

const VALUE_SHOWN_MAX: usize = 64;

/// Parses a value and stores it in the configuration. The error says how to correct the value.
pub type Setter<C> = fn(&mut C, &str) -> Result<(), String>;

/// A key of the configuration `C`.
pub struct Key<C> {
    /// The name in the file. `join.token` is the key `token` of the table `[join]`.
    pub name: &'static str,
    /// The text for `--help`, if the flags are generated from the keys.
    pub help: &'static str,
    /// Whether the value is redacted in errors.
    pub secret: bool,
    /// The parser of the value.
    pub set: Setter<C>,
}

impl<C> Key<C> {
    /// Returns the command-line flag, without the leading dashes.
    pub fn flag(&self) -> String {
        self.name.replace(['.', '_'], "-")
    }

    fn apply(&self, config: &mut C, origin: &str, value: &str) -> Result<(), Error> {
        let shown = if self.secret { "…" } else { value };
        (self.set)(config, value).map_err(|problem| Error::value(origin, self.name, shown, problem))
    }
}

/// The keys of a process, and how its sources spell them.
pub struct Loader<C: 'static> {
    /// The prefix of the environment variables.
    pub prefix: &'static str,
    /// Groups of keys, in the order in which flags and variables are applied.
    pub keys: &'static [&'static [Key<C>]],
    /// The name of an array of tables that the caller parses itself.
    pub table_array: Option<&'static str>,
    /// Whether the file is limited to the types that [`plain_text`] accepts, which excludes nested tables.
    pub plain_values_only: bool,
}

impl<C> Loader<C> {
    /// Returns all keys.
    pub fn keys(&self) -> impl Iterator<Item = &'static Key<C>> + use<C> {
        self.keys.iter().copied().flatten()
    }

    /// Returns the name of the environment variable for a key.
    pub fn variable(&self, key: &Key<C>) -> String {
        format!("{}{}", self.prefix, key.name.replace('.', "_").to_uppercase())
    }

    /// Warns of variables that have the prefix but no key. They are not errors, because Kubernetes defines such
    /// variables for a Service that is named like the binary.
    pub fn warn_of_unknown_variables(&self) {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        for name in names.filter(|name| self.is_unknown(name)) {
            tracing::warn!("ignoring the unknown environment variable {name}; check its spelling");
        }
    }

    fn is_unknown(&self, variable: &str) -> bool {
        variable.strip_prefix(self.prefix).is_some_and(|name| !["CONFIG", "LOG"].contains(&name))
            && self.keys().all(|key| self.variable(key) != variable)
    }

    /// Applies the `table` that was [`read`] from `path`. Unknown keys are errors.
    pub fn apply_file(&self, config: &mut C, path: &Path, table: &Table) -> Result<(), Error> {
        let mut entries = table.iter().filter(|(name, _)| Some(name.as_str()) != self.table_array);
        entries.try_for_each(|(name, value)| self.apply_entry(config, path, name, value))
    }

    fn apply_entry(&self, config: &mut C, path: &Path, name: &str, value: &Value) -> Result<(), Error> {
        if let Some(table) = value.as_table().filter(|_| !self.plain_values_only) {
            let apply = |(key, value)| self.apply_entry(config, path, &format!("{name}.{key}"), value);
            return table.iter().try_for_each(apply);
        }
        let Some(key) = self.keys().find(|key| key.name == name) else {
            // The value is not shown, because the misspelled key may hold a secret.
            let problem = format!("unknown key {name}; {}", self.alternatives_to(name));
            return Err(Error::InvalidFile(path.to_owned(), problem));
        };
        let origin = path.display().to_string();
        let text = if self.plain_values_only { plain_text(value) } else { Ok(text(value)) };
        let text = text.map_err(|problem| Error::value(&origin, name, value.type_str(), problem))?;
        key.apply(config, &origin, &text)
    }

    /// Names the key that was probably meant, or else all keys.
    fn alternatives_to(&self, unknown: &str) -> String {
        let edits_max = (unknown.len() / 4).min(2);
        let distances = self.keys().map(|key| (strsim::osa_distance(key.name, unknown), key.name));
        if let Some((_, nearest)) = distances.min().filter(|(edits, _)| *edits <= edits_max) {
            return format!("did you mean {nearest}?");
        }
        let known = self.keys().map(|key| key.name).collect::<Vec<_>>().join(", ");
        let tables = self.table_array.map(|name| format!(", and [[{name}]] tables")).unwrap_or_default();
        format!("valid keys are {known}{tables}")
    }

    /// Applies each key's flag, or else its variable. `flag` takes a key's name, `environment` a variable's.
    pub fn apply_overrides<'a>(
        &self,
        config: &mut C,
        flag: impl Fn(&str) -> Option<&'a String>,
        environment: impl Fn(&str) -> Option<OsString>,
    ) -> Result<(), Error> {
        for key in self.keys() {
            let variable = self.variable(key);
            if let Some(value) = flag(key.name) {
                key.apply(config, &format!("flag --{}", key.flag()), value)?;
            } else if let Some(value) = environment(&variable) {
                let origin = format!("environment variable {variable}");
                let not_text = || Error::value(&origin, key.name, "…", "expected UTF-8".to_owned());
                key.apply(config, &origin, value.to_str().ok_or_else(not_text)?)?;
            }
        }
        Ok(())
    }
}

/// Reads a TOML file, with any encoding and line ending that [`input::text`] accepts.
pub fn read(path: &Path) -> Result<Table, Error> {
    let invalid = |problem| Error::InvalidFile(path.to_owned(), problem);
    let content = input::read(path).map_err(|error| Error::UnreadableFile(path.to_owned(), error))?;
    let text = input::text(&content).map_err(|error| invalid(error.to_string()))?;
    input::toml(&text).map_err(invalid)
}

/// Converts a string, integer, Boolean or list of strings to the text of the equivalent flag.
pub fn plain_text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(_) | Value::Integer(_) | Value::Boolean(_) => Ok(text(value)),
        Value::Array(list) if list.iter().all(Value::is_str) => Ok(text(value)),
        _ => Err("expected a string, a whole number, true or false, or a list of strings".to_owned()),
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(list) => list.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Why a source cannot be applied. Each process converts this to its own error type.
#[derive(Debug)]
pub enum Error {
    /// The file cannot be read.
    UnreadableFile(PathBuf, io::Error),
    /// The file has an unsupported encoding, a syntax error or an unknown key.
    InvalidFile(PathBuf, String),
    /// A value is invalid.
    Value {
        /// The file, environment variable or flag.
        origin: String,
        /// The name of the key.
        key: String,
        /// The value, truncated. Secrets are redacted.
        value: String,
        /// How to correct the value.
        problem: String,
    },
}

impl Error {
    /// Creates an [`Error::Value`], and truncates a long value.
    pub fn value(origin: &str, key: &str, value: &str, problem: String) -> Error {
        let ellipsis = value.chars().nth(VALUE_SHOWN_MAX).map(|_| '…');
        let value = value.chars().take(VALUE_SHOWN_MAX).chain(ellipsis).collect();
        Error::Value { origin: origin.to_owned(), key: key.to_owned(), value, problem }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_misspelled_variables_are_unknown() {
        const KEY: Key<()> = Key { name: "timings.drain", help: "", secret: false, set: |(), _| Ok(()) };
        const LOADER: Loader<()> =
            Loader { prefix: "APP_", keys: &[&[KEY]], table_array: None, plain_values_only: false };
        let names = ["APP_TIMING_DRAIN", "APP_TIMINGS_DRAIN", "APP_LOG", "APP_CONFIG", "PATH"];
        assert_eq!(names.map(|name| LOADER.is_unknown(name)), [true, false, false, false, false]);
    }
}
