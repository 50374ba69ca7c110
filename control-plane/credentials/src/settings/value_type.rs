//! The types of setting values: how they are validated, and which units the console offers.

use super::{duration, format_duration, size, values};

/// The form of a setting's values. Each list has the keywords that are valid values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// Only a keyword.
    Keywords(&'static [&'static str]),
    /// A whole number from 1.
    Count(&'static [&'static str]),
    /// A number of bytes from 1, with an optional unit.
    Size(&'static [&'static str]),
    /// A whole number of milliseconds, in any unit.
    Duration(&'static [&'static str]),
    /// Free text.
    Text,
}

impl ValueType {
    /// The values that have no number.
    pub fn keywords(self) -> &'static [&'static str] {
        match self {
            Self::Keywords(all) | Self::Count(all) | Self::Size(all) | Self::Duration(all) => all,
            Self::Text => &[],
        }
    }

    /// The suffix and the name of each unit, smallest first. Empty unless values have a number.
    pub fn units(self) -> Vec<(&'static str, &'static str)> {
        let named = |(unit, _): &(&'static str, u64)| (*unit, *unit);
        match self {
            Self::Count(_) => vec![("", "at most")],
            Self::Size(_) => size::UNITS.iter().map(named).chain([("", "bytes")]).rev().collect(),
            Self::Duration(_) => values::UNITS.iter().map(named).rev().collect(),
            Self::Keywords(_) | Self::Text => Vec::new(),
        }
    }

    /// Converts a value as people type it to the form that is stored. The error describes the accepted values.
    pub fn canonical(self, text: &str) -> Result<String, String> {
        let text = text.trim();
        if let Some(keyword) = self.keywords().iter().find(|keyword| keyword.eq_ignore_ascii_case(text)) {
            return Ok((*keyword).to_owned());
        }
        let keywords = self.keywords().join(", ");
        let (value, form) = match self {
            Self::Text => return Ok(text.to_owned()),
            Self::Keywords(_) => return Err(format!("give one of {keywords}")),
            Self::Count(_) => (self.number(text).map(|count| count.to_string()), "a whole number from 1"),
            Self::Size(_) => (
                self.number(text).map(size::format),
                "a whole number of bytes from 1, or a size such as 10MiB",
            ),
            Self::Duration(_) => {
                let time = duration::parse(text).ok().filter(|time| time.subsec_nanos() % 1_000_000 == 0);
                (time.map(format_duration), "a duration such as 300ms, 5s, 2h")
            }
        };
        value.ok_or_else(|| {
            if keywords.is_empty() { format!("give {form}") } else { format!("give {form}, or {keywords}") }
        })
    }

    /// The value of a count, or of a size in bytes. `None` for a keyword such as `unlimited`.
    pub fn number(self, text: &str) -> Option<u64> {
        let number = match self {
            Self::Count(_) => text.parse().ok(),
            Self::Size(_) => size::parse(text),
            Self::Keywords(_) | Self::Duration(_) | Self::Text => None,
        };
        number.filter(|number| *number > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::released::ReleasedStorage;
    use super::super::{Settings, quota, table};

    #[test]
    fn the_table_is_sorted_and_its_defaults_are_canonical() {
        assert!(table::ALL.is_sorted_by(|one, next| one.key < next.key));
        for setting in table::ALL {
            assert_eq!(setting.value_type.canonical(setting.default).as_deref(), Ok(setting.default));
        }
    }

    #[test]
    fn every_type_agrees_with_the_frozen_parser_of_its_setting() {
        for setting in table::ALL {
            let accepts = |value: &str| match ReleasedStorage::of(setting.key) {
                Some(ReleasedStorage::Quota(field)) => {
                    quota::QuotaSettings::default().set(field, Some(value)).is_ok()
                }
                Some(ReleasedStorage::Field(_)) => Settings::default().set(setting.key, Some(value)).is_ok(),
                _ => setting.value_type.canonical(value).is_ok(),
            };
            let units = setting.value_type.units();
            assert!(setting.value_type.keywords().iter().all(|word| accepts(word)), "{}", setting.key);
            assert!(
                units.is_empty() || units.iter().any(|(unit, _)| accepts(&format!("2{unit}"))),
                "{}",
                setting.key
            );
        }
    }

    #[test]
    fn typed_values_become_canonical_or_name_the_accepted_form() {
        let count = table::QUOTA_DEVICES.value_type;
        let size = table::QUOTA_BYTE_RATE.value_type;
        assert_eq!(count.canonical(" 0100\n").as_deref(), Ok("100"));
        assert_eq!(count.canonical("Unlimited").as_deref(), Ok("unlimited"));
        assert_eq!(size.canonical("2048 kib").as_deref(), Ok("2MiB"));
        for wrong in ["0", "-1", "1.5", "1,000", "10k", "100/s", "18446744073709551616"] {
            assert_eq!(count.canonical(wrong), Err("give a whole number from 1, or unlimited".to_owned()));
            assert!(size.canonical(wrong).is_err(), "{wrong}");
        }
    }
}
