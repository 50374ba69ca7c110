//! The values of device labels.

use std::str::FromStr;

use minicbor::{Decode, Decoder, decode};
use unicode_normalization::UnicodeNormalization;

use super::device_name::{is_invisible, visible};
use super::{NameError, text};

const RULE: &str = "at most 63 characters, none of them `/`, `=` or invisible";

text!(
    /// The value of a device's label; may be empty.
    ///
    /// Parsing trims white space and normalizes to NFC, as for a [`DeviceName`](crate::DeviceName). It also
    /// replaces no-break and other typographic spaces with U+0020.
    LabelValue
);

impl LabelValue {
    /// The maximum length in characters.
    pub const LENGTH_MAX: usize = 63;

    /// Whether releases without [`Feature::DeviceLabels`](crate::Feature) reject this text as a value.
    pub fn needs_feature(text: &str) -> bool {
        !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    }
}

impl FromStr for LabelValue {
    type Err = NameError;

    fn from_str(value: &str) -> Result<LabelValue, NameError> {
        let is_space = |character: char| character.is_whitespace() && !is_invisible(character);
        let text: String = value.trim().replace(is_space, " ").nfc().collect();
        if !is_valid(&text) {
            return Err(NameError::new("label value", &visible(value), RULE));
        }
        Ok(LabelValue(text.into()))
    }
}

/// Does not normalize again: replicas with different Unicode table versions must decode the same value.
impl<'b, C> Decode<'b, C> for LabelValue {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<LabelValue, decode::Error> {
        let text = d.str()?;
        is_valid(text).then(|| LabelValue(text.into())).ok_or_else(|| decode::Error::message(RULE))
    }
}

fn is_valid(text: &str) -> bool {
    text.chars().count() <= LabelValue::LENGTH_MAX
        && !text.contains(['/', '='])
        && !text.contains(is_invisible)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typographic_spaces_equal_a_space() {
        let expected: LabelValue = "Hall 3".parse().expect("a valid value");
        for text in ["Hall\u{a0}3", "Hall\u{2009}3", "Hall\u{3000}3"] {
            assert_eq!(text.parse::<LabelValue>().expect("a valid value"), expected);
        }
        assert!("Hall\n3".parse::<LabelValue>().is_err());
    }
}
