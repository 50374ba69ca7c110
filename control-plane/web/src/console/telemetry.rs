//! Extracts the numbers from a JSON payload, with the digits that the device sent.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// The maximum number of values per reading in live data, and of readings per message.
const VALUES_MAX: usize = 50; // limit: console
/// The maximum nesting depth that is searched for live data.
const DEPTH_MAX: usize = 5; // limit: console
/// The maximum length of the name and digits of a number that the console can chart.
const NUMBER_BYTES_MAX: usize = 200; // limit: console
/// The fields that hold a reading's time, and not a measurement.
const TIME_FIELDS: [&str; 2] = ["timestamp", "ts"];

/// Numbers by dotted path, such as `pump.pressure`. A top-level number is named `value`.
pub(super) type Reading = BTreeMap<String, String>;

/// Returns one reading, or several if the payload is an array of timestamped objects.
pub(super) fn readings(payload: &[u8]) -> Vec<Reading> {
    let Ok(text) = revoq_proto::input::text(payload) else { return Vec::new() };
    let Ok(json) = serde_json::from_str::<&RawValue>(&text) else { return Vec::new() };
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
    // The name of each value below repeats this one.
    if found.len() == VALUES_MAX || name.len() >= NUMBER_BYTES_MAX || TIME_FIELDS.contains(&name) {
        return;
    }
    if json.get().parse().is_ok_and(f64::is_finite) {
        let name = if name.is_empty() { "value" } else { name };
        if name.len() + json.get().len() <= NUMBER_BYTES_MAX {
            found.insert(name.to_owned(), json.get().to_owned());
        }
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

    #[test]
    fn readings_are_linear_in_a_payload_with_long_names_and_many_values() {
        let payloads: [fn(usize) -> String; 4] = [
            |n| format!(r#"{{"{}": {:?}}}"#, "x".repeat(5 * n), vec![true; n]),
            |n| format!("[[[[{:?}]]]]", vec![true; n]),
            |n| "[".repeat(n) + &"]".repeat(n),
            |n| format!("[{}]", vec![r#"{"ts": 1, "a": 2}"#; n].join(",")),
        ];
        for payload in payloads {
            let [few, many] = [600, 6_000].map(payload).map(|payload| {
                allocation_counter::measure(|| drop(readings(payload.as_bytes()))).bytes_total
            });
            assert!(many <= 15 * few, "{few} and {many} for {}", payload(1));
        }
    }
}
