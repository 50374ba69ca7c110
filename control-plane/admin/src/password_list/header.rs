//! Finds the header row of a list.
use revoq_credentials::Username;

use super::PasswordListErrors;
use super::fields::{CsvDialect, NumberedLine, SEPARATORS};
use super::titles::{HeaderCandidate, RowClassification};

/// The number of rows to search for a header. Exports put a title and a few details above it.
const SEARCHED_ROWS: usize = 20;

const AMBIGUOUS: &str = "this line could be a header or a login: give --header or --no-header";
const ROWS_ABOVE: &str = "this looks like a header, but a line above it could be a login: give --header to \
                          skip the lines above it, or --no-header if every line is a login";

/// A header row.
pub(super) struct HeaderRow<'a> {
    pub(super) line: NumberedLine<'a>,
    pub(super) row: HeaderCandidate,
}

/// Finds the header of a list. `rows` must not be empty. `comment` is the comment directly above the first
/// row, and `has_header` comes from the command line.
pub(super) fn find<'a>(
    rows: &[NumberedLine<'a>],
    comment: Option<NumberedLine<'a>>,
    has_header: Option<bool>,
) -> Result<Option<HeaderRow<'a>>, PasswordListErrors> {
    if has_header == Some(false) {
        return Ok(None);
    }
    let first = rows[0];
    // A file in mosquitto's format has no title, and `user:pass` further down is a login.
    let mut headers = rows.iter().take(SEARCHED_ROWS).filter_map(|line| recognise(*line));
    if let Some(header) = headers.find(|header| header.line.number == first.number || is_table(header)) {
        let mut above = rows.iter().take_while(|line| line.number < header.line.number);
        if has_header.is_none() && above.any(|line| could_be_login(line.text)) {
            return Err(PasswordListErrors::one(header.line.number, ROWS_ABOVE));
        }
        return Ok(Some(header));
    }
    if let Some(header) = comment.and_then(|comment| commented(comment, first)) {
        return Ok(Some(header));
    }
    let dialect =
        CsvDialect::detect(rows).map_err(|problem| PasswordListErrors::one(first.number, problem))?;
    let row = HeaderCandidate::new(first.text, dialect.separator);
    match (has_header, row.classification) {
        (Some(true), _) => Ok(Some(HeaderRow { line: first, row })),
        (_, RowClassification::Login) => Ok(None),
        _ => Err(PasswordListErrors::one(first.number, AMBIGUOUS)),
    }
}

fn recognise(line: NumberedLine<'_>) -> Option<HeaderRow<'_>> {
    let mut rows = SEPARATORS.into_iter().map(|separator| HeaderCandidate::new(line.text, separator));
    rows.find(|row| row.classification == RowClassification::Header).map(|row| HeaderRow { line, row })
}

fn is_table(header: &HeaderRow<'_>) -> bool {
    header.row.dialect.separator != ':'
}

/// Recognises a header that begins with `#`, as in `#,username,password` and `# device,username,password`.
fn commented<'a>(comment: NumberedLine<'a>, first: NumberedLine<'_>) -> Option<HeaderRow<'a>> {
    let mut header = recognise(comment).filter(is_table)?;
    // Spaces after the separators in a comment do not imply that the rows have such padding.
    header.row.dialect.is_padded = false;
    let width = header.row.dialect.fields(first.text).ok()?.len();
    (width == header.row.titles.len()).then_some(header)
}

/// Text with spaces above a header, such as `Exported on: Monday`, counts as a title.
fn could_be_login(line: &str) -> bool {
    SEPARATORS.into_iter().any(|separator| match CsvDialect::new(separator).fields(line).as_deref() {
        Ok([username, password, ..]) => {
            username.trim().parse::<Username>().is_ok_and(|name| name.is_plain()) && !password.is_empty()
        }
        _ => false,
    })
}
