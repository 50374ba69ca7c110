//! Search texts that may be a serial number, or the start of an identifier.

use super::{ParsedSerialNumber, Serial};

/// The minimum number of hexadecimal digits of an abbreviated identifier.
const PREFIX_DIGITS_MIN: usize = 8;

/// The interpretations of a search text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentifierQuery {
    /// The start of an id, fingerprint or serial number.
    prefix: Option<Vec<u8>>,
    /// Whole serial numbers. Digits alone may be decimal or hexadecimal.
    serials: Vec<Serial>,
}

impl IdentifierQuery {
    /// Parses the formats of [`ParsedSerialNumber`], and hexadecimal digits with an optional label, separators
    /// and ellipsis. Of an odd number of digits, the last is not compared. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<IdentifierQuery> {
        let text = text.trim().trim_end_matches(['…', '.', ',', ';']);
        let parsed = text.parse::<ParsedSerialNumber>().into_iter();
        let serials: Vec<_> =
            parsed.flat_map(|one| [Some(one.serial), one.in_hexadecimal]).flatten().collect();
        let mut digits = text.rsplit('=').next()?.trim_start_matches("0x").to_owned();
        digits.retain(|character| character != ':' && !character.is_whitespace());
        let is_prefix =
            digits.len() >= PREFIX_DIGITS_MIN && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        let prefix = is_prefix.then(|| hex::decode(&digits[..digits.len() / 2 * 2]).ok()).flatten();
        (prefix.is_some() || !serials.is_empty()).then_some(IdentifierQuery { prefix, serials })
    }

    /// The start of an id, fingerprint or serial number, if the text is long enough to be one.
    pub fn prefix(&self) -> Option<&[u8]> {
        self.prefix.as_deref()
    }

    /// The whole serial numbers that the text may be.
    pub fn serials(&self) -> &[Serial] {
        &self.serials
    }
}
