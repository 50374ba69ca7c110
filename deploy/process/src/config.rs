//! Loads the configuration of a process. In order of precedence: flags, environment, TOML file, defaults.
//!
//! Every value is converted to text first, so that one parser per [`Key`] serves all sources. A secret can also be read from
//! a file, which the key or variable with the suffix `_file` names.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use revoq_proto::input;
use toml::{Table, Value};

const VALUE_SHOWN_MAX: usize = 64;
const FILE_SUFFIX: &str = "_file";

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

    /// Applies the secret in a file. `has_value` says whether the same source also has the secret itself.
    fn apply_secret_file(
        &self,
        config: &mut C,
        origin: &str,
        path: &Path,
        has_value: bool,
    ) -> Result<(), Error> {
        // The path is not shown, because a secret may have been put in its place.
        let failed = |problem| Error::value(origin, &format!("{}{FILE_SUFFIX}", self.name), "…", problem);
        if has_value {
            return Err(failed(format!("{} is also set; set only one of the two", self.name)));
        }
        let text =
            input::read_text(path).map_err(|error| failed(format!("cannot read the file: {error}")))?;
        self.apply(config, &path.display().to_string(), text.trim())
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

    /// Returns the secret that `name` reads from a file, unless `name` is a key itself.
    fn secret_in_file(&self, name: &str) -> Option<&'static Key<C>> {
        let secret = name.strip_suffix(FILE_SUFFIX).filter(|_| self.keys().all(|key| key.name != name))?;
        self.keys().find(|key| key.secret && key.name == secret)
    }

    /// Returns the variable that names the file with a secret.
    fn file_variable(&self, key: &Key<C>) -> Option<String> {
        let key = self.secret_in_file(&format!("{}{FILE_SUFFIX}", key.name))?;
        Some(self.variable(key) + &FILE_SUFFIX.to_uppercase())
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
        variable
            .strip_prefix(self.prefix)
            .is_some_and(|name| !["CONFIG", "LOG", "LOG_FORMAT"].contains(&name))
            && self.keys().all(|key| {
                self.variable(key) != variable && self.file_variable(key).as_deref() != Some(variable)
            })
    }

    /// Applies the `table` that was [`read`] from `path`. Unknown keys are errors.
    pub fn apply_file(&self, config: &mut C, path: &Path, table: &Table) -> Result<(), Error> {
        self.apply_table(config, path, "", table)
    }

    /// `prefix` is empty, or the name of the table and a dot.
    fn apply_table(&self, config: &mut C, path: &Path, prefix: &str, table: &Table) -> Result<(), Error> {
        for (last, value) in table {
            let name = format!("{prefix}{last}");
            if let Some(table) = value.as_table().filter(|_| !self.plain_values_only) {
                self.apply_table(config, path, &format!("{name}."), table)?;
            } else if let Some(key) = self.secret_in_file(&name) {
                let has_value = table.contains_key(last.trim_end_matches(FILE_SUFFIX));
                key.apply_secret_file(
                    config,
                    &path.display().to_string(),
                    Path::new(&text(value)),
                    has_value,
                )?;
            } else if Some(name.as_str()) != self.table_array {
                self.apply_entry(config, path, &name, value)?;
            }
        }
        Ok(())
    }

    fn apply_entry(&self, config: &mut C, path: &Path, name: &str, value: &Value) -> Result<(), Error> {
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
        let tables = self.table_array.map_or_default(|name| format!(", and [[{name}]] tables"));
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
            // Compose passes an unset variable as an empty one.
            let is_set = |name: &str| environment(name).filter(|value| !value.is_empty());
            if let Some(value) = flag(key.name) {
                key.apply(config, &format!("flag --{}", key.flag()), value)?;
            } else if let Some(name) = self.file_variable(key)
                && let Some(path) = is_set(&name)
            {
                let origin = format!("environment variable {name}");
                key.apply_secret_file(config, &origin, Path::new(&path), is_set(&variable).is_some())?;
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
    fn a_secret_comes_from_a_file_or_from_its_key_but_not_from_both() {
        const KEY: Key<String> = Key {
            name: "join.token",
            help: "",
            secret: true,
            set: |token, text| {
                text.clone_into(token);
                Ok(())
            },
        };
        const LOADER: Loader<String> =
            Loader { prefix: "APP_", keys: &[&[KEY]], table_array: None, plain_values_only: false };
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "\u{feff}filed\r\n").expect("writes");
        let path = file.path().to_str().expect("UTF-8");
        let load = |toml: &str, variables: &[(&str, &str)]| {
            let mut token = String::new();
            let variable = |name: &str| variables.iter().find(|one| one.0 == name).map(|one| one.1.into());
            LOADER.apply_file(&mut token, Path::new("f"), &toml.parse().expect("TOML")).ok()?;
            LOADER.apply_overrides(&mut token, |_| None, variable).ok().map(|()| token)
        };
        let in_file = format!("join.token_file = {path:?}");
        let [value, named] = [("APP_JOIN_TOKEN", "given"), ("APP_JOIN_TOKEN_FILE", path)];
        assert_eq!(load(&in_file, &[]).as_deref(), Some("filed"));
        assert_eq!(load(&in_file, &[value]).as_deref(), Some("given"));
        assert_eq!(load("join.token = 'a'", &[named, (value.0, "")]).as_deref(), Some("filed"));
        assert_eq!(load(&format!("{in_file}\njoin.token = 'a'"), &[]), None);
        assert_eq!(load("", &[value, named]), None);
        assert_eq!(load("", &[(named.0, "/missing")]), None);
        assert!(!LOADER.is_unknown(named.0));
    }

    #[test]
    fn only_misspelled_variables_are_unknown() {
        const KEY: Key<()> = Key { name: "timings.drain", help: "", secret: false, set: |(), _| Ok(()) };
        const LOADER: Loader<()> =
            Loader { prefix: "APP_", keys: &[&[KEY]], table_array: None, plain_values_only: false };
        let names = ["APP_TIMING_DRAIN", "APP_TIMINGS_DRAIN", "APP_LOG", "APP_CONFIG", "PATH"];
        assert_eq!(names.map(|name| LOADER.is_unknown(name)), [true, false, false, false, false]);
    }
}
