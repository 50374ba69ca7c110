//! Parses password lists: handwritten files, spreadsheet exports, JSON and mosquitto password files.
//!
//! Each row is a login. `header` finds the column titles, `columns` assigns the fields, and `hash`
//! tells a hash from a password. Messages give line and column numbers but no content: any field
//! may turn out to be a password.
mod columns;
mod device;
pub(crate) mod fields;
mod hash;
mod header;
mod json;
pub mod mosquitto;
mod problems;
#[cfg(test)]
mod tests;
mod titles;

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use revoq_credentials::login::scram;
use revoq_credentials::{DeviceName, HashError, ImportedHash, Username, Verifier};

use columns::ColumnLayout;
pub use columns::ColumnRole;
pub use device::device_of;
use fields::NumberedLine;
pub use problems::PasswordListErrors;

use crate::json_records;
use crate::source_status::SourceStatus;

/// The maximum number of lines in a list.
pub const LINES_MAX: usize = 1_000_000;
/// The maximum number of lines that one row may span.
const ROW_LINES_MAX: usize = 100;
const NOT_SALTED: &str =
    "unsupported password hash: with a salt column, give bcrypt, or SHA-1, SHA-256 or SHA-512 in hexadecimal";
const NO_USERNAMES: &str = "the file has no usernames";

/// Command-line options for reading a password list.
#[derive(Debug, Default)]
pub struct PasswordListOptions<'a> {
    /// If a row names no device, its device name is this prefix followed by the username.
    pub device_prefix: Option<&'a DeviceName>,
    /// Whether the list has a header row; `None` to detect it.
    pub has_header: Option<bool>,
    /// The columns in order; empty to take them from the header.
    pub columns: &'a [ColumnRole],
}

/// A parsed password list.
#[derive(Debug)]
pub struct PasswordList {
    /// The logins, in file order. Usernames are unique.
    pub entries: Vec<PasswordListEntry>,
    /// The line and username of each login that the list marks as disabled or revoked.
    pub denied: Vec<(usize, Username)>,
    /// The line number of the header, if there is one.
    pub header: Option<usize>,
    /// The content of each column.
    pub columns: Vec<ColumnRole>,
    /// The numbers of the lines that were skipped: the lines above the header, and repetitions of the header.
    pub skipped: Vec<usize>,
}

/// One login in a list.
#[derive(Debug, PartialEq, Eq)]
pub struct PasswordListEntry {
    /// The line number, starting at 1.
    pub line: usize,
    /// The username.
    pub username: Username,
    /// The device that the login authenticates.
    pub device: DeviceName,
    /// The password or its hash.
    pub secret: PasswordOrHash,
}

/// A password or password hash. Its `Debug` output is redacted.
#[derive(PartialEq, Eq)]
pub enum PasswordOrHash {
    /// A plaintext password that is valid under `SASLprep`.
    Password(String),
    /// A hash from another broker.
    Hash(Verifier),
}

impl fmt::Debug for PasswordOrHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PasswordOrHash::Password(_) => "Password(…)",
            PasswordOrHash::Hash(_) => "Hash(…)",
        })
    }
}

impl PasswordList {
    /// Reads a list whose lines end in `\n`.
    ///
    /// # Errors
    /// Lists the invalid lines.
    pub fn parse(text: &str, options: &PasswordListOptions<'_>) -> Result<PasswordList, PasswordListErrors> {
        if text.lines().nth(LINES_MAX).is_some() {
            let problem = format!("a list has at most {LINES_MAX} lines: split the file");
            return Err(PasswordListErrors::one(LINES_MAX + 1, problem));
        }
        if json_records::is_json(text) {
            let json::JsonTable { header, rows } = json::JsonTable::parse(text)?;
            let columns = ColumnLayout::with_header(&header, options.columns);
            let columns = columns.map_err(|problem| PasswordListErrors::one(1, problem))?;
            let rows: Vec<_> =
                rows.iter().map(|(number, text)| NumberedLine { number: *number, text }).collect();
            return PasswordList::from_rows(&rows, columns, options.device_prefix);
        }
        let (comments, mut rows): (Vec<_>, Vec<_>) =
            fields::lines(text).partition(|line| line.text.starts_with('#'));
        let first = rows.first().ok_or_else(|| PasswordListErrors::one(1, NO_USERNAMES))?.number;
        let comment = comments.into_iter().take_while(|comment| comment.number < first).last();
        let header = header::find(&rows, comment, options.has_header)?;
        let (line, columns) = match &header {
            Some(header) => (header.line.number, ColumnLayout::with_header(&header.row, options.columns)),
            None => (first, ColumnLayout::without_header(&rows, options.columns)),
        };
        let columns = columns.map_err(|problem| PasswordListErrors::one(line, problem))?;
        let skipped = header.as_ref().map_or_default(|header| remove_header(&mut rows, header.line));
        if rows.is_empty() {
            return Err(PasswordListErrors::one(1, NO_USERNAMES));
        }
        let list = PasswordList::from_rows(&rows, columns, options.device_prefix)?;
        Ok(PasswordList { header: header.map(|_| line), skipped, ..list })
    }

    fn from_rows(
        lines: &[NumberedLine<'_>],
        columns: ColumnLayout,
        device_prefix: Option<&DeviceName>,
    ) -> Result<PasswordList, PasswordListErrors> {
        let mut problems = PasswordListErrors::default();
        let mut entries = Vec::with_capacity(lines.len());
        let mut denied = Vec::new();
        let mut seen = HashMap::with_capacity(lines.len());
        let mut lines = lines.iter();
        while let Some(line) = lines.next() {
            let mut row = Cow::Borrowed(line.text);
            let mut following = lines.by_ref().take(ROW_LINES_MAX);
            while columns.continues(&row)
                && let Some(next) = following.next()
            {
                row.to_mut().extend(["\n", next.text]);
            }
            match entry(NumberedLine { number: line.number, text: &row }, &columns, device_prefix) {
                Ok((username, entry)) => match (seen.insert(username.clone(), line.number), entry) {
                    (Some(before), _) => {
                        problems.add(line.number, format!("repeats the username of line {before}"));
                    }
                    (None, Some(entry)) => entries.push(entry),
                    (None, None) => denied.push((line.number, username)),
                },
                Err(problem) => problems.add(line.number, problem),
            }
        }
        problems.into_result(PasswordList {
            entries,
            denied,
            header: None,
            columns: columns.order,
            skipped: Vec::new(),
        })
    }
}

/// Removes the header, the rows above it, and its repetitions in concatenated files. Returns the numbers
/// of the removed lines, except the header's.
fn remove_header(rows: &mut Vec<NumberedLine<'_>>, header: NumberedLine<'_>) -> Vec<usize> {
    let is_removed =
        |row: &mut NumberedLine<'_>| row.number < header.number || row.text.eq_ignore_ascii_case(header.text);
    rows.extract_if(.., is_removed).map(|row| row.number).filter(|number| *number != header.number).collect()
}

/// Returns the username of a row, and its login unless the row marks it as denied.
fn entry(
    line: NumberedLine<'_>,
    columns: &ColumnLayout,
    device_prefix: Option<&DeviceName>,
) -> Result<(Username, Option<PasswordListEntry>), String> {
    let fields = columns.read(line.text)?;
    let username: Username = fields.username.trim().parse().map_err(invalid_field("username"))?;
    if fields.status != SourceStatus::Accepted {
        return Ok((username, None));
    }
    let device = match fields.device.as_deref().map(str::trim) {
        Some(device) if !device.is_empty() => device.parse().map_err(invalid_field("device"))?,
        _ => device_of(&username, device_prefix)?,
    };
    let secret = match (hash::parse(&fields.password).map_err(|error| error.to_string())?, &fields.salt) {
        (Some(hash), _) => PasswordOrHash::Hash(hash),
        (None, Some(salt)) => {
            let hash = ImportedHash::salted(salt.trim().as_bytes(), fields.password.trim())
                .map_err(|_| NOT_SALTED)?;
            PasswordOrHash::Hash(Verifier::Imported(hash))
        }
        (None, None) if columns.is_hashed => return Err(HashError::Unsupported.to_string()),
        (None, None) => {
            scram::prepare(&fields.password).map_err(|rule| format!("the password is not valid: {rule}"))?;
            PasswordOrHash::Password(fields.password.into_owned())
        }
    };
    Ok((username.clone(), Some(PasswordListEntry { line: line.number, username, device, secret })))
}

fn invalid_field(field: &'static str) -> impl FnOnce(revoq_credentials::NameError) -> String {
    move |error| format!("the {field} is not valid: {}", error.rule)
}
