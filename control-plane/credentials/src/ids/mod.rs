//! Identifiers: fingerprints, serial numbers, revisions, times.

mod page_token;
mod search;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::names::NameError;
pub use page_token::PageToken;
pub use search::IdentifierQuery;

/// Identifies a credential: the SHA-256 of a certificate's DER, or the result of
/// [`Password::fingerprint_of`](crate::Password::fingerprint_of). Displayed as 64 lower-case hexadecimal
/// digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Fingerprint(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 32]);

impl Fingerprint {
    /// Computes the fingerprint of a DER certificate.
    pub fn of(der: &[u8]) -> Fingerprint {
        Fingerprint(Sha256::digest(der).into())
    }
}

impl FromStr for Fingerprint {
    type Err = NameError;

    /// Parses 64 hexadecimal digits in either case, with or without colons, as OpenSSL prints them.
    fn from_str(text: &str) -> Result<Fingerprint, NameError> {
        parse_hex(text).map(Fingerprint).ok_or_else(|| {
            NameError::new(
                "fingerprint",
                text,
                "64 hexadecimal digits, the SHA-256 of the DER; colons are allowed",
            )
        })
    }
}

/// A certificate's identifier. Displayed as 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct CertificateId(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 16]);

impl FromStr for CertificateId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<CertificateId, NameError> {
        parse_hex(text)
            .map(CertificateId)
            .ok_or_else(|| NameError::new("certificate id", text, "32 hexadecimal digits"))
    }
}

/// A token's identifier. Displayed as 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct TokenId(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 16]);

impl TokenId {
    /// The first half of the token's fingerprint.
    pub fn of(fingerprint: &Fingerprint) -> TokenId {
        TokenId(std::array::from_fn(|at| fingerprint.0[at]))
    }
}

impl FromStr for TokenId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<TokenId, NameError> {
        parse_hex(text).map(TokenId).ok_or_else(|| {
            NameError::new("token id", text, "32 hexadecimal digits, as `revoqctl token list` shows them")
        })
    }
}

/// Formats an identifier in hexadecimal. The text is frozen because `apply` writes it to the audit log.
macro_rules! hex {
    ($($Type:ident)*) => {$(
        impl fmt::Display for $Type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&hex::encode(self.0))
            }
        }

        impl fmt::Debug for $Type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0))
            }
        }
    )*};
}
hex!(Fingerprint CertificateId TokenId);

/// A certificate's serial number: 1 to 20 bytes, big-endian, without leading zeros (RFC 5280 section
/// 4.1.2.2). Displayed in hexadecimal with a `0x` prefix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serial(Vec<u8>);

impl Serial {
    const RULE: &str =
        "a number of at most 20 bytes: decimal, or hexadecimal as openssl, certutil and browsers print it";

    /// The maximum length in bytes.
    pub const LENGTH_MAX: usize = 20;

    /// Creates a serial number from big-endian bytes, dropping leading zeros.
    pub fn from_bytes(bytes: &[u8]) -> Result<Serial, NameError> {
        let start = bytes.iter().position(|&byte| byte != 0).unwrap_or(bytes.len().saturating_sub(1));
        match &bytes[start..] {
            [] => Err(NameError::new("serial number", "", Serial::RULE)),
            minimal if minimal.len() > Serial::LENGTH_MAX => {
                Err(NameError::new("serial number", &hex::encode(minimal), Serial::RULE))
            }
            minimal => Ok(Serial(minimal.to_vec())),
        }
    }

    /// The big-endian bytes, without leading zeros. Zero is a single zero byte.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl FromStr for Serial {
    type Err = NameError;

    /// Parses the formats of [`ParsedSerialNumber`]. Plain digits are decimal.
    fn from_str(text: &str) -> Result<Serial, NameError> {
        text.parse().map(|ParsedSerialNumber { serial, .. }| serial)
    }
}

/// A serial number parsed from the output of a common tool: `0x10`, `serial=10`, `Serial Number: 16 (0x10)`,
/// `3F:A9:10`, `3f a9 10` or `10h`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedSerialNumber {
    /// The number.
    pub serial: Serial,
    /// The hexadecimal interpretation of an ambiguous, digits-only text, if it differs from the decimal one.
    pub in_hexadecimal: Option<Serial>,
}

impl FromStr for ParsedSerialNumber {
    type Err = NameError;

    fn from_str(text: &str) -> Result<ParsedSerialNumber, NameError> {
        // Windows prepends an invisible left-to-right mark.
        let is_visible = |character: &char| !character.is_whitespace() && *character != '\u{200e}';
        let plain = text.chars().filter(is_visible).collect::<String>().to_ascii_lowercase();
        let label = plain.strip_prefix("serial").and_then(|label| label.split_once([':', '=']));
        let number = label.map_or(plain.as_str(), |(_, number)| number);
        // `16 (0x10)`
        let number = number.split_once('(').map_or(number, |(_, inside)| inside.trim_end_matches(')'));
        let marked = number.strip_prefix("0x").or_else(|| number.strip_suffix('h'));
        let digits = marked.unwrap_or(number);
        let serial = |bytes: Option<Vec<u8>>| bytes.and_then(|bytes| Serial::from_bytes(&bytes).ok());
        // Tools that print a label and one number print it in hexadecimal.
        let is_hexadecimal = marked.is_some() || label.is_some();
        let decimal = if is_hexadecimal { None } else { serial(decimal_bytes(digits)) };
        match (decimal, serial(hex_bytes(digits))) {
            (Some(serial), other) => {
                Ok(ParsedSerialNumber { in_hexadecimal: other.filter(|other| *other != serial), serial })
            }
            (None, Some(serial)) => Ok(ParsedSerialNumber { serial, in_hexadecimal: None }),
            (None, None) => Err(NameError::new("serial number", text, Serial::RULE)),
        }
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("0x{}", hex::encode(&self.0)))
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<C> Encode<C> for Serial {
    fn encode<W: encode::Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        e.bytes(&self.0)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Serial {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        Serial::from_bytes(d.bytes()?).map_err(decode::Error::message)
    }
}

/// Position in the ordered log of credential changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Revision(#[n(0)] pub u64);

/// The id of a broker node or replica. Ids are never reused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct NodeId(#[n(0)] pub u64);

/// A wall-clock time in milliseconds since the Unix epoch, UTC. Displayed in RFC 3339 format.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Millis(#[n(0)] pub u64);

/// The Gregorian calendar repeats after this many years. Whole cycles are counted separately, because `time`
/// ends at the year 9999 and every [`Millis`] needs a text.
const CYCLE_YEARS: u64 = 400;
const CYCLE_MS: u64 = 146_097 * 86_400_000;

impl Millis {
    /// Parses exactly the `Display` format.
    #[must_use]
    pub fn parse(text: &str) -> Option<Millis> {
        let (year, rest) = text.split_once('-')?;
        let years = year.parse::<u64>().ok().filter(|year| *year < 1_000_000)?.checked_sub(1970)?;
        let date = OffsetDateTime::parse(&format!("{}-{rest}", 1970 + years % CYCLE_YEARS), &Rfc3339).ok()?;
        let within_cycle = u64::try_from(date.unix_timestamp_nanos() / 1_000_000).ok()?;
        let time = Millis(years / CYCLE_YEARS * CYCLE_MS + within_cycle);
        (time.to_string() == text).then_some(time)
    }

    /// Adds milliseconds, saturating on overflow.
    #[must_use]
    pub fn plus(self, milliseconds: u64) -> Millis {
        Millis(self.0.saturating_add(milliseconds))
    }

    /// Subtracts milliseconds, saturating at the epoch.
    #[must_use]
    pub fn minus(self, milliseconds: u64) -> Millis {
        Millis(self.0.saturating_sub(milliseconds))
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(self.0 % CYCLE_MS);
        let year = u64::from(date.year().unsigned_abs()) + self.0 / CYCLE_MS * CYCLE_YEARS;
        let month = u8::from(date.month());
        let day = date.day();
        let (hour, minute, second, milli) = date.to_hms_milli();
        f.pad(&format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z"))
    }
}

impl fmt::Debug for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Decodes hexadecimal digits in either case, optionally with colons between bytes. A group with an odd
/// number of digits is padded with a leading zero.
pub(crate) fn hex_bytes(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len() / 2 + 1);
    for group in text.split(':') {
        if group.is_empty() {
            return None;
        }
        let padding = if group.len() % 2 == 1 { "0" } else { "" };
        bytes.extend(hex::decode([padding, group].concat()).ok()?);
    }
    Some(bytes)
}

fn parse_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digits = text.bytes().filter(u8::is_ascii_hexdigit).count();
    hex_bytes(text).filter(|_| digits == 2 * N)?.try_into().ok()
}

/// Converts a decimal number to big-endian bytes. Returns `None` if it is invalid or far too long.
fn decimal_bytes(text: &str) -> Option<Vec<u8>> {
    if text.is_empty() || text.len() > 50 {
        return None;
    }
    let mut bytes = [0_u8; 21];
    for digit in text.chars() {
        let mut carry = digit.to_digit(10)?;
        for byte in bytes.iter_mut().rev() {
            let value = u32::from(*byte) * 10 + carry;
            *byte = value.to_be_bytes()[3];
            carry = value >> 8;
        }
        if carry > 0 {
            return None;
        }
    }
    Some(bytes.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_a_text_in_every_calendar_cycle() {
        for (time, text) in [
            (CYCLE_MS - 1, "2369-12-31T23:59:59.999Z"),
            (CYCLE_MS, "2370-01-01T00:00:00.000Z"),
            (253_402_300_800_000, "10000-01-01T00:00:00.000Z"),
        ] {
            assert_eq!(Millis(time).to_string(), text);
            assert_eq!(Millis::parse(text), Some(Millis(time)));
        }
        assert_eq!(Millis(u64::MAX).to_string(), "584556019-04-03T14:25:51.615Z");
    }
}
