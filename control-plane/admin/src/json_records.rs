//! Splits JSON into records: one object, an array of objects, or several of those in a row.
use serde_json::{Deserializer, Value};

/// Whether text begins like an object or an array of objects.
pub(crate) fn is_json(text: &str) -> bool {
    let mut start = text.chars().filter(|character| !character.is_whitespace());
    matches!((start.next(), start.next()), (Some('{'), Some('"' | '}')) | (Some('['), Some('{' | ']')))
}

/// Returns each record with the number of its first line, or the line and description of the first error. That
/// description has none of the content.
pub(crate) fn parse(text: &str) -> Result<Vec<(usize, Value)>, (usize, String)> {
    let is_between =
        |character: char| character.is_whitespace() || matches!(character, '[' | ',' | ']' | '\u{feff}');
    let mut records = Vec::new();
    let mut rest = text;
    let mut line = 1;
    let mut is_in_array = false;
    loop {
        let (between, record) = rest.split_at(rest.len() - rest.trim_start_matches(is_between).len());
        is_in_array = between.rfind(['[', ']']).map_or(is_in_array, |at| between[at..].starts_with('['));
        let mut values = Deserializer::from_str(record).into_iter::<Value>();
        let first = line + between.matches('\n').count();
        match values.next() {
            None if is_in_array => {
                return Err((line, "the JSON is truncated: its array does not end".to_owned()));
            }
            None => return Ok(records),
            Some(Ok(value)) => records.push((first, value)),
            Some(Err(error)) => {
                let text = error.to_string();
                let problem = text.split(" at line ").next().unwrap_or_default();
                return Err((
                    first + error.line().saturating_sub(1),
                    format!("the JSON is not valid: {problem}"),
                ));
            }
        }
        let (read, after) = record.split_at(values.byte_offset());
        rest = after;
        line = first + read.matches('\n').count();
    }
}

/// The text of a string, number or Boolean. Null is empty.
pub(crate) fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Array(_) | Value::Object(_) => None,
    }
}
