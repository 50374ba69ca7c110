//! The file of `revoqctl apply` and `revoqctl export`.
//!
//! [`parse`] turns the file into declarations, `plan` orders them, and `render` writes them as a file or a diff. A
//! replica compares them with the cluster, because only it can compare secrets. Nothing here calls the cluster, and
//! files and variables are read only through [`References`].

pub(crate) mod built_in;
mod fields;
mod objects;
pub(crate) mod plan;
pub(crate) mod render;
#[cfg(test)]
mod tests;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use revoq_proto::v1::declaration::Object;
use revoq_proto::{input, v1};
use toml::de::DeTable;

use values::{Source, Table};

/// The number of keys, values, punctuation marks, comments and line breaks in a file of `revoqctl apply`.
///
/// The parser holds about 50 bytes for each, however short it is.
const TOKENS_MAX: usize = 2_000_000; // limit: lists

/// Resolves `{ file = "PATH" }` and `{ env = "NAME" }`. An error is a message without the content.
pub trait References {
    /// Reads a file.
    ///
    /// # Errors
    /// Names the file and the cause.
    fn file(&self, path: &str) -> Result<Vec<u8>, String>;

    /// Reads an environment variable. Returns `None` if it is not set.
    fn variable(&self, name: &str) -> Option<Vec<u8>>;
}

/// A valid file.
#[derive(Default)]
pub struct ConfigurationFile {
    /// The objects, in no particular order.
    pub entries: Vec<Entry>,
    /// Whether the file has the table `[settings]`, even an empty one.
    pub(crate) has_settings: bool,
}

/// One object.
#[derive(Clone, Default)]
pub struct Entry {
    /// A login has no verifier yet.
    pub declaration: v1::Declaration,
    /// 0 for the removal of an object that is not in the file.
    pub line: usize,
    /// The line of each key.
    lines: BTreeMap<String, usize>,
    /// The keys whose values are references.
    pub(crate) referenced: BTreeSet<String>,
    /// The password of a login, which is never sent.
    pub(crate) password: Option<String>,
}

impl Entry {
    fn new(tenant: &str, name: &str, object: Object, line: usize) -> Entry {
        let tenant = tenant.to_owned();
        let name = name.to_owned();
        let object = Some(object);
        let declaration = v1::Declaration { tenant, name, object, ..Default::default() };
        Entry { declaration, line, ..Entry::default() }
    }

    /// The line of the key that sets a field of a request, or else the first line of the object.
    pub(crate) fn line_of(&self, field: &str) -> usize {
        let keys = [field.to_owned(), format!("{field}s")];
        keys.iter().find_map(|key| self.lines.get(key)).copied().unwrap_or(self.line)
    }
}

/// Whether the first line with content starts a YAML document or mapping, which includes JSON.
fn is_yaml(text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| {
        line.starts_with(['-', '{', '%'])
            || line.split(['=', '[']).next().is_some_and(|key| key.contains(':'))
    })
}

/// Parses a file, and reads the files and variables that it refers to.
///
/// # Errors
/// Every problem, in the order of the file. Each starts with its line, unless it concerns the whole file.
pub fn parse(text: &str, references: &dyn References) -> Result<ConfigurationFile, Vec<String>> {
    if toml_parser::Source::new(text).lex().nth(TOKENS_MAX).is_some() {
        return Err(vec![format!(
            "the file has more than {TOKENS_MAX} keys, values, punctuation marks, comments and line breaks; \
             remove comments, or split it by tenant"
        )]);
    }
    // This explains syntax errors without quoting the line.
    let root = DeTable::parse(text).map_err(|error| {
        let problem = input::toml::<toml::Table>(text).err().unwrap_or_else(|| error.message().to_owned());
        let hint =
            "; this looks like YAML or JSON, but the file must be TOML, as `revoqctl export` writes it";
        vec![if is_yaml(text) { problem + hint } else { problem }]
    })?;
    let source = Source::new(text, references);
    let file = objects::read(Table::new(&source, root.get_ref(), 1));
    let mut problems = source.take_problems();
    if problems.is_empty() && file.entries.is_empty() && !file.has_settings {
        problems.push("the file declares nothing; `revoqctl export` writes one to start from".to_owned());
    }
    if problems.is_empty() { Ok(file) } else { Err(problems) }
}
