//! JSON objects whose keys the caller chooses.

use std::fmt;

use revoq_proto::v1;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Every entry of an object. A map would keep only the last value of a repeated key, and the operation could
/// not reject it.
#[derive(Default)]
pub(super) struct MapEntries(pub(super) Vec<(String, String)>);

impl MapEntries {
    pub(super) fn into_labels(self) -> Vec<v1::Label> {
        self.0.into_iter().map(|(key, value)| v1::Label { key, value }).collect()
    }
}

impl<'de> Deserialize<'de> for MapEntries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<MapEntries, D::Error> {
        deserializer.deserialize_map(MapEntries::default())
    }
}

impl<'de> Visitor<'de> for MapEntries {
    type Value = MapEntries;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<MapEntries, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        // JSON objects are unordered, so the order must not affect the request.
        self.0.sort();
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_label_key_is_rejected() {
        let entries: MapEntries = serde_json::from_str(r#"{"site": "a", "site": "b"}"#).expect("an object");
        let error =
            revoq_proto::convert::labels("labels", &entries.into_labels()).expect_err("a repeated key");
        assert_eq!(error.value, "site");
    }
}
