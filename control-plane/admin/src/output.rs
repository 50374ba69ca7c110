//! Prints results as a table, JSON or YAML.
use std::io::Write;

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use crate::error::Error;
use crate::view::{List, Tabular, printable};
use crate::yaml::to_yaml;

/// A value of `--output`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable columns.
    #[default]
    Table,
    /// One JSON document, or one per line for streamed results.
    Json,
    /// One YAML document, or several separated by `---` for streamed results.
    Yaml,
}

/// Standard output in the selected format.
pub struct OutputPrinter<'a> {
    out: &'a mut dyn Write,
    format: OutputFormat,
    streamed: bool,
}

impl<'a> OutputPrinter<'a> {
    /// Creates a printer that writes to `out`.
    pub fn new(out: &'a mut dyn Write, format: OutputFormat) -> OutputPrinter<'a> {
        OutputPrinter { out, format, streamed: false }
    }

    /// The selected format.
    #[must_use]
    pub fn format(&self) -> OutputFormat {
        self.format
    }

    /// Prints one record, with one field per line.
    ///
    /// # Errors
    /// [`Error::Output`].
    pub fn one<V: Tabular>(&mut self, view: &V) -> Result<(), Error> {
        match self.format {
            OutputFormat::Table => self.text(&details(view)),
            _ => self.document(view),
        }
    }

    /// Prints records under a header line.
    ///
    /// # Errors
    /// [`Error::Output`].
    pub fn list<V: Tabular>(&mut self, list: &List<V>) -> Result<(), Error> {
        match self.format {
            OutputFormat::Table => self.text(&rows(&list.items)),
            _ => self.document(list),
        }
    }

    /// Prints a JSON or YAML document. Prints nothing in table format, for which the caller supplies the
    /// text.
    ///
    /// # Errors
    /// [`Error::Output`].
    pub fn document<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        match self.format {
            OutputFormat::Table => Ok(()),
            OutputFormat::Json => self.text(&(to_json(value, true) + "\n")),
            OutputFormat::Yaml => self.text(&to_yaml(value)),
        }
    }

    /// Prints one result of a stream. The table format uses `text`, which must end in a newline.
    ///
    /// # Errors
    /// [`Error::Output`].
    pub fn streamed<T: Serialize>(&mut self, value: &T, text: impl FnOnce() -> String) -> Result<(), Error> {
        match self.format {
            OutputFormat::Table => self.text(&text())?,
            OutputFormat::Json => self.text(&(to_json(value, false) + "\n"))?,
            OutputFormat::Yaml => {
                let separator = if self.streamed { "---\n" } else { "" };
                self.text(&(separator.to_owned() + &to_yaml(value)))?;
            }
        }
        self.streamed = true;
        self.out.flush().map_err(Error::Output)
    }

    /// Prints `value` as JSON or YAML, or `text` in table format.
    ///
    /// # Errors
    /// [`Error::Output`].
    pub fn document_or_text<T: Serialize>(
        &mut self,
        value: &T,
        text: impl FnOnce() -> String,
    ) -> Result<(), Error> {
        match self.format {
            OutputFormat::Table => self.text(&text()),
            _ => self.document(value),
        }
    }

    /// Prints text verbatim.
    ///
    /// # Errors
    /// [`Error::Output`].
    pub fn text(&mut self, text: &str) -> Result<(), Error> {
        self.out.write_all(text.as_bytes()).map_err(Error::Output)
    }
}

/// Renders a header and one line per item. Cells are never wrapped, so that tools can split the columns.
#[must_use]
pub fn rows<V: Tabular>(items: &[V]) -> String {
    rows_with(items, V::COLUMNS)
}

/// Like [`rows`], with only these columns.
pub(crate) fn rows_with<V: Tabular>(items: &[V], columns: &[&str]) -> String {
    let mut table = plain_table();
    table.set_header(columns.iter().map(|c| c.to_uppercase().replace('_', " ")));
    for item in items {
        let fields = item.fields();
        let cell = |column: &&str| {
            let field = fields.iter().find(|(name, _)| name == column);
            printable(field.map_or("", |(_, text)| text.as_str()))
        };
        table.add_row(columns.iter().map(cell));
    }
    trimmed(&table)
}

/// Renders one line per field, omitting empty fields.
#[must_use]
pub fn details<V: Tabular>(view: &V) -> String {
    let mut table = plain_table();
    for (name, text) in view.fields().into_iter().filter(|(_, text)| !text.is_empty()) {
        table.add_row([format!("{}:", name.replace('_', " ")), printable(&text)]);
    }
    trimmed(&table)
}

fn plain_table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table
}

fn trimmed(table: &Table) -> String {
    let lines = table.lines();
    lines.map(|line| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned() + "\n").collect()
}

fn to_json<T: Serialize + ?Sized>(value: &T, pretty: bool) -> String {
    let text = if pretty { serde_json::to_string_pretty(value) } else { serde_json::to_string(value) };
    text.expect("output types always serialize")
}
