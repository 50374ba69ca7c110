//! Splits the lines of a list into fields.
//!
//! The `csv` crate does not fit: it accepts malformed quoting, so `"SEC"RET` would silently become the password
//! `SECRET`, and it does not recognize a quoted field after padding.
use std::borrow::Cow;

/// The candidate separators. After `:`, the rest of the line is the unquoted password, as in a mosquitto
/// password file.
pub(super) const SEPARATORS: [char; 4] = ['\t', ';', ',', ':'];

/// The error for a quoted field that does not end on its line.
pub(crate) const UNCLOSED: &str = "a field has no closing quote: enclose the whole field in quotes, and \
                                   double any quote inside it";
const TEXT_AFTER_QUOTE: &str = "a field has text after its closing quote: enclose the whole field in quotes, \
                                and double any quote inside it";

/// A line with its number.
#[derive(Clone, Copy)]
pub(crate) struct NumberedLine<'a> {
    /// The line number, starting at 1.
    pub(crate) number: usize,
    pub(crate) text: &'a str,
}

/// Returns all lines that are not empty, including comments.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = NumberedLine<'_>> {
    let lines = text.lines().enumerate().map(|(index, text)| NumberedLine { number: index + 1, text });
    lines.filter(|line| !is_empty(line.text))
}

/// Whether a line has no data. Spreadsheets write an empty row as separators only, and may add a `sep=;`
/// line. Text copied from Markdown has a code fence.
fn is_empty(line: &str) -> bool {
    if line.strip_prefix("```").is_some_and(|language| language.chars().all(char::is_alphabetic)) {
        return true;
    }
    let line = line.strip_prefix("sep=").unwrap_or(line);
    line.chars().all(|c| c.is_whitespace() || c == ',' || c == ';')
}

/// How the fields of a line are delimited.
#[derive(Clone, Copy)]
pub(crate) struct CsvDialect {
    pub(crate) separator: char,
    /// Spaces after a separator are not part of the field.
    pub(crate) is_padded: bool,
}

impl CsvDialect {
    pub(super) fn new(separator: char) -> CsvDialect {
        CsvDialect { separator, is_padded: false }
    }

    /// Detects the dialect whose separator occurs in the most lines. A tie is an error.
    pub(super) fn detect(lines: &[NumberedLine<'_>]) -> Result<CsvDialect, String> {
        let count =
            |separator| lines.iter().filter(|line| CsvDialect::new(separator).separates(line.text)).count();
        let counts = SEPARATORS.map(|separator| (CsvDialect::new(separator), count(separator)));
        // If no separator occurs in every line, assume that lines without the most frequent separator are
        // invalid.
        let most = counts.iter().map(|(_, count)| *count).max().unwrap_or_default().max(1);
        let found: Vec<CsvDialect> =
            counts.into_iter().filter(|(_, count)| *count == most).map(|(found, _)| found).collect();
        match found[..] {
            [] => Err("no separator between username and password: write `username:password`".to_owned()),
            [dialect] => Ok(dialect),
            [first, ..] => {
                let found: Vec<String> = found.into_iter().map(CsvDialect::name).collect();
                Err(format!(
                    "{} could each be the separator: add a header line, such as `username{}password`",
                    found.join(" and "),
                    first.separator
                ))
            }
        }
    }

    fn separates(self, line: &str) -> bool {
        // The commas between the parameters of an Argon2 hash are not separators.
        let line = line.split_once("$argon2").map_or(line, |(before, _)| before);
        // A line that begins with a quotation mark comes from a spreadsheet, which does not write `:`.
        let is_possible = line.contains(self.separator) && !(self.separator == ':' && line.starts_with('"'));
        is_possible && self.fields(line).map_or(true, |fields| fields.len() > 1)
    }

    /// The separator's name, for error messages.
    pub(super) fn name(self) -> String {
        if self.separator == '\t' { "tab".to_owned() } else { format!("`{}`", self.separator) }
    }

    /// Splits a data row into fields.
    pub(super) fn fields(self, line: &str) -> Result<Vec<Cow<'_, str>>, &'static str> {
        if self.separator != ':' {
            return self.quotable_fields(line);
        }
        Ok(line.splitn(2, self.separator).map(|field| Cow::Borrowed(self.unpadded(field))).collect())
    }

    /// Splits a line into fields, which may be quoted as in RFC 4180.
    pub(crate) fn quotable_fields(self, line: &str) -> Result<Vec<Cow<'_, str>>, &'static str> {
        let mut fields = Vec::new();
        let mut rest = Some(line);
        while let Some(text) = rest.map(|text| self.unpadded(text)) {
            let (field, after) = match text.strip_prefix('"') {
                Some(quoted) => unquote(quoted, self.separator)?,
                None => match text.split_once(self.separator) {
                    Some((field, after)) => (Cow::Borrowed(field), Some(after)),
                    None => (Cow::Borrowed(text), None),
                },
            };
            fields.push(field);
            rest = after;
        }
        Ok(fields)
    }

    fn unpadded(self, text: &str) -> &str {
        if self.is_padded { text.trim_start_matches(' ') } else { text }
    }
}

/// Returns a field up to its closing quote, and the text after the following separator.
fn unquote(text: &str, separator: char) -> Result<(Cow<'_, str>, Option<&str>), &'static str> {
    let mut field = String::new();
    let mut rest = text;
    loop {
        let (part, after) = rest.split_once('"').ok_or(UNCLOSED)?;
        field.push_str(part);
        if let Some(more) = after.strip_prefix('"') {
            field.push('"');
            rest = more;
        } else if after.is_empty() {
            return Ok((field.into(), None));
        } else {
            let after = after.strip_prefix(separator).ok_or(TEXT_AFTER_QUOTE)?;
            return Ok((field.into(), Some(after)));
        }
    }
}
