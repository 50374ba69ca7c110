//! Reads TOML values with their lines, and collects every problem. No message repeats a secret.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use revoq_credentials::pem;
use revoq_credentials::settings::duration;
use revoq_proto::input;
use toml::de::{DeTable, DeValue};

use super::{Entry, References};

const REFERENCE: &str = "{ file = \"PATH\" } or { env = \"NAME\" }";

/// The total size of the files and variables that a file of `revoqctl apply` refers to, counted at each reference.
pub(super) const REFERENCED_BYTES_MAX: usize = 16 * 1_024 * 1_024; // limit: lists

/// The file, and the problems found so far.
pub(super) struct Source<'a> {
    text: &'a str,
    line_starts: Vec<usize>,
    references: &'a dyn References,
    referenced_bytes: Cell<usize>,
    problems: RefCell<Vec<(usize, String)>>,
}

impl<'a> Source<'a> {
    pub(super) fn new(text: &'a str, references: &'a dyn References) -> Source<'a> {
        let line_starts = text.match_indices('\n').map(|(at, _)| at + 1).collect();
        Source { text, line_starts, references, referenced_bytes: Cell::new(0), problems: RefCell::default() }
    }

    pub(super) fn take_problems(&self) -> Vec<String> {
        let mut problems = self.problems.take();
        problems.sort_by_key(|(line, _)| *line);
        problems.into_iter().map(|(line, problem)| format!("line {line}: {problem}")).collect()
    }

    fn line(&self, offset: usize) -> usize {
        1 + self.line_starts.partition_point(|start| *start <= offset)
    }

    fn report(&self, line: usize, problem: String) {
        self.problems.borrow_mut().push((line, problem));
    }
}

/// A table whose keys must all be requested.
pub(super) struct Table<'a> {
    source: &'a Source<'a>,
    pub(super) line: usize,
    values: Vec<Value<'a>>,
    known: Vec<&'static str>,
}

impl<'a> Table<'a> {
    pub(super) fn new(source: &'a Source<'a>, table: &'a DeTable<'a>, line: usize) -> Table<'a> {
        let mut values = Vec::new();
        for (key, value) in table {
            let line = source.line(key.span().start);
            let offset = value.span().start;
            values.push(Value { source, key: key.get_ref(), value: value.get_ref(), line, offset });
        }
        values.sort_by_key(|value| value.line);
        Table { source, line, values, known: Vec::new() }
    }

    pub(super) fn get(&mut self, key: &'static str) -> Option<Value<'a>> {
        if !self.known.contains(&key) {
            self.known.push(key);
        }
        self.values.iter().find(|value| value.key == key).copied()
    }

    pub(super) fn require(&mut self, key: &'static str) -> Option<Value<'a>> {
        let value = self.get(key);
        if value.is_none() {
            self.report(format!("this table needs the key `{key}`"));
        }
        value
    }

    /// Reads an optional key.
    pub(super) fn read<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(Value<'a>) -> Option<T>,
    ) -> Option<T> {
        self.get(key).and_then(read)
    }

    /// Reads an optional list. A single item needs no brackets.
    pub(super) fn list<T>(&mut self, key: &'static str, read: impl FnMut(Value<'a>) -> Option<T>) -> Vec<T> {
        self.get(key).map_or_default(Value::items).into_iter().filter_map(read).collect()
    }

    /// Returns the values of an optional table whose keys are names.
    pub(super) fn named(&mut self, key: &'static str) -> Vec<Value<'a>> {
        self.read(key, Value::table).map_or_default(|table| table.values)
    }

    pub(super) fn report(&self, problem: String) {
        self.source.report(self.line, problem);
    }

    /// Reports the keys that were not requested, and adds the lines of the others to `entry`.
    pub(super) fn finish(self, entry: Entry) -> Entry {
        let mut lines = BTreeMap::new();
        let mut referenced = BTreeSet::new();
        for value in &self.values {
            if !self.known.contains(&value.key) {
                let hint = if value.value.is_table() { "; a name with a dot needs quotes" } else { "" };
                value.report(format_args!("unknown key; here, use {}{hint}", self.known.join(", ")));
            }
            lines.insert(value.key.to_owned(), value.line);
            referenced.extend(value.value.is_table().then(|| value.key.to_owned()));
        }
        Entry { lines, referenced, ..entry }
    }
}

/// The value of a key, or an item of its list. A method that returns `None` has reported a problem.
#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    source: &'a Source<'a>,
    pub(super) key: &'a str,
    value: &'a DeValue<'a>,
    pub(super) line: usize,
    offset: usize,
}

impl<'a> Value<'a> {
    pub(super) fn report(self, problem: impl Display) {
        self.source.report(self.line, format!("{}: {problem}", self.key));
    }

    /// Reports a problem in a line of the value's text, at the file's own line if the text is there.
    pub(super) fn report_within(self, line: usize, problem: impl Display) {
        let written = self.source.text.get(self.offset..).unwrap_or_default();
        match written.strip_prefix("'''").or_else(|| written.strip_prefix("\"\"\"")) {
            Some(rest) => Value { line: self.line + line - usize::from(!rest.starts_with('\n')), ..self }
                .report(problem),
            None => self.report(format_args!("in its line {line}, {problem}")),
        }
    }

    pub(super) fn check<T>(self, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|problem| self.report(problem)).ok()
    }

    fn expect<T>(self, found: Option<T>, expected: &str) -> Option<T> {
        self.check(
            found.ok_or_else(|| format!("found a value of type {}; give {expected}", self.value.type_str())),
        )
    }

    /// Parses the key.
    pub(super) fn name<T: FromStr<Err: Display> + Display>(self) -> Option<String> {
        self.check(self.key.parse::<T>()).map(|name| name.to_string())
    }

    pub(super) fn table(self) -> Option<Table<'a>> {
        self.expect(self.value.as_table(), "a table").map(|table| Table::new(self.source, table, self.line))
    }

    fn items(self) -> Vec<Value<'a>> {
        let Some(array) = self.value.as_array() else { return vec![self] };
        let mut items = Vec::new();
        for item in array {
            let offset = item.span().start;
            items.push(Value { value: item.get_ref(), line: self.source.line(offset), offset, ..self });
        }
        items
    }

    pub(super) fn boolean(self) -> Option<bool> {
        self.expect(self.value.as_bool(), "true or false, without quotes")
    }

    pub(super) fn number(self) -> Option<u32> {
        let integer = self.expect(self.value.as_integer(), "a whole number, without quotes")?;
        let number = u32::from_str_radix(integer.as_str(), integer.radix());
        self.check(number.map_err(|_| format!("give 0 to {}", u32::MAX)))
    }

    pub(super) fn string(self) -> Option<String> {
        self.expect(self.value.as_str(), "text in quotes").map(str::to_owned)
    }

    pub(super) fn parsed<T: FromStr<Err: Display>>(self) -> Option<T> {
        self.check(self.string()?.parse::<T>())
    }

    pub(super) fn milliseconds(self) -> Option<u64> {
        let text = self.expect(self.value.as_str(), "a duration in quotes, such as \"5m\"")?;
        let time = self.check(duration::parse(text))?;
        let ms =
            u64::try_from(time.as_millis()).ok().filter(|ms| *ms > 0 && time.subsec_nanos() % 1_000_000 == 0);
        self.check(ms.ok_or("give a whole number of milliseconds above zero"))
    }

    pub(super) fn is(self, text: &str) -> bool {
        self.value.as_str() == Some(text)
    }

    /// Reads text, a number, a boolean, or a list of them, which it joins with commas.
    pub(super) fn scalars(self) -> Option<String> {
        let scalar = |item: Value<'a>| match item.value {
            DeValue::Boolean(value) => Some(value.to_string()),
            DeValue::Integer(value) => item
                .check(i64::from_str_radix(value.as_str(), value.radix()))
                .map(|number| number.to_string()),
            _ => item.line_of_text(),
        };
        let items: Vec<_> = self.items().into_iter().map(scalar).collect::<Option<_>>()?;
        self.check(
            Some(items.join(",")).filter(|text| !text.is_empty()).ok_or("give a value, or remove the line"),
        )
    }

    /// Reads text that is in the file, or a reference.
    pub(super) fn content(self) -> Option<Vec<u8>> {
        let content = match self.value {
            DeValue::Table(_) => self.dereference()?,
            other => self.expect(other.as_str(), &format!("text in quotes, {REFERENCE}"))?.into(),
        };
        let is_blank = input::text(&content).is_ok_and(|text| text.trim().is_empty());
        self.check(if is_blank {
            Err("the value is empty; give one, or remove the line")
        } else {
            Ok(content)
        })
    }

    pub(super) fn text(self) -> Option<String> {
        let content = self.content()?;
        self.check(input::text(&content)).map(String::from)
    }

    /// Like [`Value::text`], for one line. Its line ending is dropped.
    pub(super) fn line_of_text(self) -> Option<String> {
        let text = self.text()?;
        let (line, rest) = text.split_once('\n').unwrap_or((&text, ""));
        self.check(if rest.trim().is_empty() {
            Ok(line.to_owned())
        } else {
            Err("the value has several lines; give one")
        })
    }

    /// Returns the value if it is a reference.
    pub(super) fn reference(self) -> Option<Value<'a>> {
        let problem = format!("a secret does not belong in this file; give {REFERENCE}");
        self.check(if self.value.is_table() { Ok(self) } else { Err(problem) })
    }

    pub(super) fn secret(self) -> Option<String> {
        self.reference()?.line_of_text()
    }

    /// Reads certificates in PEM or DER.
    pub(super) fn certificates(self) -> Option<Vec<Vec<u8>>> {
        let all = self.check(pem::der_or_all_pem("the value", pem::CERTIFICATE, &self.content()?))?;
        for der in &all {
            self.check(revoq_credentials::x509::parse(der))?;
        }
        Some(all)
    }

    pub(super) fn certificate(self) -> Option<Vec<u8>> {
        let mut all = self.certificates()?;
        let problem = format!("found {} certificates; give only the authority's", all.len());
        self.check(all.pop().filter(|_| all.is_empty()).ok_or(problem))
    }

    pub(super) fn pem(self) -> Option<String> {
        self.certificates().map(|all| pem::encode_certificates(&all))
    }

    fn dereference(self) -> Option<Vec<u8>> {
        let Source { references, referenced_bytes, .. } = self.source;
        if referenced_bytes.get() > REFERENCED_BYTES_MAX {
            // The reference that exceeded the limit has the problem.
            return None;
        }
        let (kind, name) = match self.table()?.values[..] {
            [only] => (only.key, only.value.as_str()),
            _ => ("", None),
        };
        let content = self.check(match (kind, name) {
            ("file", Some(path)) => references.file(path),
            ("env", Some(name)) => {
                references.variable(name).ok_or_else(|| format!("the variable {name} is not set"))
            }
            _ => Err(format!("give either {REFERENCE}")),
        })?;
        referenced_bytes.update(|bytes| bytes + content.len());
        self.check(if referenced_bytes.get() > REFERENCED_BYTES_MAX {
            let limit = REFERENCED_BYTES_MAX >> 20;
            Err(format!("the references add up to more than {limit} MiB; split the file by tenant"))
        } else {
            Ok(content)
        })
    }
}
