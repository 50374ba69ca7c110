//! Device names.

use std::str::FromStr;

use minicbor::{Decode, Decoder, decode};
use unicode_normalization::UnicodeNormalization;

use super::{NameError, text};
use crate::features::Feature;

text!(
    /// The name of a device within its tenant.
    ///
    /// A name has 1 to 128 Unicode characters, none of them `/` or invisible. Interior spaces are allowed.
    ///
    /// Parsing trims white space and normalizes to NFC, so equivalent spellings name the same device. Names
    /// are case-sensitive.
    DeviceName
);

/// Builds an error that states the rule and the violation.
macro_rules! broken {
    ($how:literal) => {
        Err(concat!("1 to 128 characters, none of them `/` or invisible; ", $how))
    };
}

impl DeviceName {
    /// The maximum length in characters, each of up to 4 bytes.
    pub const LENGTH_MAX: usize = 128;

    /// The feature that this name requires, or `None` if every release accepts it.
    pub fn feature(&self) -> Option<Feature> {
        let is_known = |character: char| character.is_ascii_alphanumeric() || "._:@-".contains(character);
        let is_valid_in_every_release =
            self.0.starts_with(|first: char| first.is_ascii_alphanumeric()) && self.0.chars().all(is_known);
        (!is_valid_in_every_release).then_some(Feature::DeviceNames)
    }
}

impl FromStr for DeviceName {
    type Err = NameError;

    fn from_str(value: &str) -> Result<DeviceName, NameError> {
        let name: String = value.trim().nfc().collect();
        check(&name).map_err(|rule| NameError::new("device", &visible(value), rule))?;
        Ok(DeviceName(name.into()))
    }
}

/// Does not normalize again: replicas with different Unicode table versions must decode the same name.
impl<'b, C> Decode<'b, C> for DeviceName {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<DeviceName, decode::Error> {
        let name = d.str()?;
        check(name).map_err(decode::Error::message)?;
        Ok(DeviceName(name.into()))
    }
}

fn check(name: &str) -> Result<(), &'static str> {
    if name.is_empty() {
        return broken!("the name is blank");
    }
    if name.chars().count() > DeviceName::LENGTH_MAX {
        return broken!("the name is too long");
    }
    if name.contains('/') {
        return broken!("the name contains `/`, which separates tenant and device");
    }
    if name.contains(is_invisible) {
        return broken!("the name contains an invisible character");
    }
    Ok(())
}

/// Whether a character is a control character, a line separator, or a format character (Unicode category Cf)
/// that only hides or reorders text. The joiners U+200C and U+200D are allowed, because Persian, Indic
/// scripts and emoji need them.
pub(crate) fn is_invisible(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}' | '\u{e0001}'..='\u{e007f}')
}

/// Escapes invisible characters for an error message.
pub(crate) fn visible(text: &str) -> String {
    let mut visible = String::with_capacity(text.len());
    for character in text.chars() {
        match is_invisible(character) {
            true => visible.extend(character.escape_default()),
            false => visible.push(character),
        }
    }
    visible
}
