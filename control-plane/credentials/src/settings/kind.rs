//! The types of setting values, from which the console derives its controls.

use super::values::{self, KeywordSetting};
use super::{Switch, definitions, events, quota};

/// The form of a setting's values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValueKind {
    /// One of these keywords.
    Keywords(Vec<String>),
    /// A whole number followed by a unit, or a keyword.
    Quantity {
        /// The suffix and the name of each unit.
        units: Vec<(&'static str, &'static str)>,
        /// The values that have no number.
        keywords: &'static [&'static str],
    },
    /// Free text.
    Text,
}

impl ValueKind {
    /// Returns the kind that a setting declares, or else [`ValueKind::Text`].
    pub fn of(key: &str) -> ValueKind {
        match definitions().iter().find(|definition| definition.key == key) {
            Some(definition) => (definition.kind)(),
            None if key == events::KEY || Switch::find(key).is_some() => {
                ValueKind::Keywords([events::OFF, events::ON].map(str::to_owned).into())
            }
            None => quota::definition(key).map_or(ValueKind::Text, quota::QuotaDefinition::kind),
        }
    }

    pub(super) fn keywords<T: KeywordSetting>() -> ValueKind {
        ValueKind::Keywords(T::ALL.iter().map(ToString::to_string).collect())
    }

    pub(super) fn boolean() -> ValueKind {
        ValueKind::Keywords(vec![true.to_string(), false.to_string()])
    }

    pub(super) fn duration(keywords: &'static [&'static str]) -> ValueKind {
        ValueKind::Quantity {
            units: values::UNITS.iter().rev().map(|(unit, _)| (*unit, *unit)).collect(),
            keywords,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;

    #[test]
    fn every_kind_agrees_with_the_parser_of_its_setting() {
        let accepts = |key, value: &str| match quota::definition(key) {
            Some(definition) => quota::QuotaSettings::default().set(definition, Some(value)).is_ok(),
            None => Settings::default().set(key, Some(value)).is_ok(),
        };
        for key in definitions().iter().map(|of| of.key).chain(quota::DEFINITIONS.iter().map(|of| of.key)) {
            match ValueKind::of(key) {
                ValueKind::Keywords(all) => assert!(all.iter().all(|word| accepts(key, word)), "{key}"),
                ValueKind::Quantity { units, keywords } => {
                    assert!(keywords.iter().all(|word| accepts(key, word)), "{key}");
                    assert!(units.iter().any(|(unit, _)| accepts(key, &format!("2{unit}"))), "{key}");
                }
                ValueKind::Text => {}
            }
        }
    }
}
