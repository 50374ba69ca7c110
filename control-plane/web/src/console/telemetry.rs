//! Extracts the numbers from a JSON payload, with the digits that the device sent.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// The maximum number of values per reading in live data, and of readings per message.
const VALUES_MAX: usize = 50; // limit: console
/// The maximum nesting depth that is searched for live data.
const DEPTH_MAX: usize = 5; // limit: console
/// The fields that hold a reading's time, and not a measurement.
const TIME_FIELDS: [&str; 2] = ["timestamp", "ts"];

/// Numbers by dotted path, such as `pump.pressure`. A top-level number is named `value`.
pub(super) type Reading = BTreeMap<String, String>;

/// Returns one reading, or several if the payload is an array of timestamped objects.
pub(super) fn readings(payload: &[u8]) -> Vec<Reading> {
    let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    let Ok(json) = serde_json::from_slice::<&RawValue>(payload) else { return Vec::new() };
    let has_time = |item: &&RawValue| fields(item).keys().any(|key| TIME_FIELDS.contains(&key.as_str()));
    let batch = match items(json) {
        all if all.len() == 1 || (!all.is_empty() && all.iter().all(has_time)) => all,
        _ => vec![json],
    };
    let newest = batch[batch.len().saturating_sub(VALUES_MAX)..].iter().map(|json| {
        let mut reading = Reading::new();
        collect(json, "", DEPTH_MAX, &mut reading);
        reading
    });
    newest.filter(|reading| !reading.is_empty()).collect()
}

fn fields(json: &RawValue) -> BTreeMap<String, &RawValue> {
    serde_json::from_str(json.get()).unwrap_or_default()
}

fn items(json: &RawValue) -> Vec<&RawValue> {
    serde_json::from_str(json.get()).unwrap_or_default()
}

fn collect(json: &RawValue, name: &str, depth: usize, found: &mut Reading) {
    if found.len() == VALUES_MAX || TIME_FIELDS.contains(&name) {
        return;
    }
    if json.get().parse().is_ok_and(f64::is_finite) {
        found.insert(if name.is_empty() { "value" } else { name }.to_owned(), json.get().to_owned());
    } else if depth > 0 {
        let numbered = items(json).into_iter().enumerate().map(|(n, item)| (n.to_string(), item));
        for (key, value) in fields(json).into_iter().chain(numbered) {
            collect(value, &if name.is_empty() { key } else { format!("{name}.{key}") }, depth - 1, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_digits_and_are_named_by_path() {
        for (payload, expected) in [
            (
                r#"{"pump": {"bar": 2.50 , "on": true}, "v": ["a", 4]}"#,
                r#"[{"pump.bar": "2.50", "v.1": "4"}]"#,
            ),
            ("\u{feff} 18446744073709551617\r\n", r#"[{"value": "18446744073709551617"}]"#),
            (
                r#"[{"timestamp": 1, "t": 20}, {"timestamp": 2, "t": -1e3}]"#,
                r#"[{"t": "20"}, {"t": "-1e3"}]"#,
            ),
            (r#"[{"t": 1}, {"t": 2}]"#, r#"[{"0.t": "1", "1.t": "2"}]"#),
            (r#"["7", 1e999, [[[[[[1]]]]]]]"#, "[]"),
            ("on", "[]"),
        ] {
            assert_eq!(format!("{:?}", readings(payload.as_bytes())), expected);
        }
        assert_eq!(readings(format!("{:?}", [1; 1_000]).as_bytes())[0].len(), VALUES_MAX);
    }
}
