//! Tables with titled columns, as spreadsheets save them.
use std::borrow::Cow;

use revoq_credentials::DeviceName;

use super::{Findings, Location};
use crate::password_list::fields::{self, CsvDialect, NumberedLine, UNCLOSED};
use crate::source_status::{StatusField, ignored_denial, ignored_flag, plain};

/// The number of rows to search for a header. Exports put a title and a few details above it.
const SEARCHED_ROWS: usize = 20;
/// The maximum number of lines that one row may span. A cell can hold a certificate chain.
const ROW_LINES_MAX: usize = 500;

pub(super) const DEVICE_TITLES: &str = "device devices devicename deviceid thing thingname";

/// The positions of `N` expected columns, any of which may be absent.
pub(super) struct Table<const N: usize> {
    dialect: CsvDialect,
    /// 0 if the table has no header.
    header_line: usize,
    titles: Vec<String>,
    positions: [Vec<usize>; N],
}

/// A row of a [`Table`].
pub(super) struct Row<const N: usize> {
    pub(super) location: Location,
    /// Those of absent columns are empty.
    pub(super) cells: [String; N],
    /// See [`ignored_denial`].
    pub(super) ignored_denial: Option<String>,
}

impl<const N: usize> Table<N> {
    /// Finds the first row with the most known titles. `vocabulary` lists each column's titles in lower case
    /// and without punctuation.
    pub(super) fn find(text: &str, vocabulary: [&str; N]) -> Option<Table<N>> {
        let candidate = |line: NumberedLine<'_>, separator| {
            let dialect = CsvDialect { separator, is_padded: true };
            let titles: Vec<_> =
                dialect.quotable_fields(line.text).ok()?.iter().map(|title| cell(title).to_owned()).collect();
            let plain: Vec<_> = titles.iter().map(|title| plain(title)).collect();
            let positions = vocabulary.map(|known| {
                (0..plain.len()).filter(|at| known.split(' ').any(|title| title == plain[*at])).collect()
            });
            Some(Table { dialect, header_line: line.number, titles, positions })
        };
        let lines = fields::lines(text).filter(|line| !is_comment(line.text)).take(SEARCHED_ROWS);
        let tables =
            lines.flat_map(|line| ['\t', ';', ','].map(|separator| candidate(line, separator))).flatten();
        let tables = tables.filter(|table| table.known_columns() > 0);
        tables.min_by_key(|table| {
            (N - table.known_columns(), table.header_line, usize::MAX - table.titles.len())
        })
    }

    /// A table of one column, without a header.
    pub(super) fn single(column: usize) -> Table<N> {
        let positions = std::array::from_fn(|at| if at == column { vec![0] } else { Vec::new() });
        Table {
            dialect: CsvDialect { separator: '\t', is_padded: true },
            header_line: 0,
            titles: vec![String::new()],
            positions,
        }
    }

    pub(super) fn known_columns(&self) -> usize {
        self.positions.iter().filter(|found| !found.is_empty()).count()
    }

    /// The title of a column, as in the vocabulary.
    pub(super) fn title(&self, column: usize) -> Option<String> {
        self.positions[column].first().map(|at| plain(&self.titles[*at]))
    }

    /// Reads the rows.
    pub(super) fn rows(&self, file: &Location, text: &str, findings: &mut Findings) -> Vec<Row<N>> {
        if let Some([first, second, ..]) =
            self.positions.iter().map(Vec::as_slice).find(|found| found.len() > 1)
        {
            let reason = format!(
                "columns {} and {} have the same meaning: remove or rename one",
                first + 1,
                second + 1
            );
            findings.reject(file.at(self.header_line), reason);
            return Vec::new();
        }
        self.note_ignored_columns(findings);
        let mut rows = Vec::new();
        let mut skipped = Vec::new();
        let mut lines = fields::lines(text);
        while let Some(line) = lines.next() {
            let location = file.at(line.number);
            if is_comment(line.text) || (line.number < self.header_line && !self.could_be_entry(line.text)) {
                skipped.push(location);
            } else if line.number < self.header_line {
                findings.reject(
                    location,
                    "this could be an entry, but it is above the header: move or remove it",
                );
            } else {
                match self.row(&location, &self.whole_row(line.text, &mut lines)) {
                    Ok(Some(row)) => rows.push(row),
                    Ok(None) if line.number == self.header_line => {}
                    Ok(None) => skipped.push(location),
                    Err(reason) => findings.reject(location, reason),
                }
            }
        }
        findings.skipped(&skipped, "line", "with a title, a comment or a repeated header");
        rows
    }

    fn is_read(&self, at: usize) -> bool {
        self.positions.iter().any(|found| found.contains(&at))
    }

    fn note_ignored_columns(&self, findings: &mut Findings) {
        let is_ignored = |at: &usize| !self.titles[*at].is_empty() && !self.is_read(*at);
        let ignored: Vec<_> =
            (0..self.titles.len()).filter(is_ignored).map(|at| self.titles[at].as_str()).collect();
        if !ignored.is_empty() {
            findings.notes.push(format!("Ignored these columns: {}.", ignored.join(", ")));
        }
    }

    /// Whether a line has the table's width, and a word without spaces in each known column. Titles do not.
    fn could_be_entry(&self, line: &str) -> bool {
        let fields = self.dialect.quotable_fields(line).unwrap_or_default();
        let is_value = |text: &str| {
            text.contains('=') || !(text.is_empty() || text.contains(' ') || text.ends_with(':'))
        };
        fields.len() == self.titles.len()
            && self.positions.iter().flatten().all(|at| is_value(cell(&fields[*at])))
    }

    /// Joins the lines of a row that has line breaks in a quoted field.
    fn whole_row<'a>(
        &self,
        first: &'a str,
        rest: &mut impl Iterator<Item = NumberedLine<'a>>,
    ) -> Cow<'a, str> {
        let mut row = Cow::Borrowed(first);
        if first.contains('"') && self.dialect.quotable_fields(first) == Err(UNCLOSED) {
            for line in rest.take(ROW_LINES_MAX) {
                row.to_mut().extend(["\n", line.text]);
                if line.text.matches('"').count() % 2 == 1 {
                    break;
                }
            }
        }
        row
    }

    /// Returns `None` for an empty row and for the header, which concatenated files repeat.
    fn row(&self, location: &Location, row: &str) -> Result<Option<Row<N>>, &'static str> {
        let fields = self.dialect.quotable_fields(row.trim_end_matches(' '))?;
        let cells: Vec<_> = fields.iter().map(|field| cell(field)).collect();
        if cells == self.titles || cells.iter().all(|cell| cell.is_empty()) {
            return Ok(None);
        }
        if cells.iter().skip(self.titles.len()).any(|cell| !cell.is_empty()) {
            return Err(
                "the row has more fields than the header: add a title, or quote the field that contains the separator",
            );
        }
        let value = |found: &Vec<usize>| {
            found.first().and_then(|at| cells.get(*at).copied()).unwrap_or_default().to_owned()
        };
        let flag = |at: usize| ignored_flag(self.titles.get(at)?, || StatusField::Revoked.read(cells[at]));
        let ignored_denial = (0..cells.len())
            .filter(|at| !self.is_read(*at))
            .find_map(|at| ignored_denial(cells[at]).or_else(|| flag(at)));
        Ok(Some(Row {
            location: location.clone(),
            cells: self.positions.each_ref().map(value),
            ignored_denial,
        }))
    }
}

/// `#12` may be a device, and `#N/A` is a lost value, so a comment needs a space.
fn is_comment(line: &str) -> bool {
    line == "#" || line.starts_with("# ")
}

/// Removes padding, and the formula `="0123"` with which exports mark a number as text.
fn cell(field: &str) -> &str {
    let field = field.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{200b}' | '\u{200e}'));
    field.strip_prefix("=\"").and_then(|text| text.strip_suffix('"')).unwrap_or(field)
}

/// Rejects a number in scientific notation. `1E15` has neither a point nor a sign, and is valid hexadecimal.
pub(super) fn check_not_rounded(text: &str) -> Result<(), String> {
    let Some((mantissa, exponent)) = text.split_once(['E', 'e']) else { return Ok(()) };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if text.contains(['.', ',', '+'])
        && mantissa.split(['.', ',']).all(is_number)
        && is_number(exponent.trim_start_matches('+'))
    {
        return Err(format!(
            "a spreadsheet has rounded this value to `{text:.64}`: export the original data again, with the column formatted as text"
        ));
    }
    Ok(())
}

pub(super) fn device(text: &str) -> Result<DeviceName, String> {
    check_not_rounded(text)?;
    text.parse::<DeviceName>().map_err(|error| error.to_string())
}
