//! The possible spellings of an issuer's name in the rows.
//!
//! Certificates are indexed by the normal form of their issuer name. Users paste names as OpenSSL, Windows
//! and browsers display them, and the first release stored `T61String` and `BMPString` values in hexadecimal.
//! A lookup therefore tries each of these spellings. `apply` does not try them, because it must match exactly
//! the rows that the first release matches.

use x509_parser::asn1_rs::{Any, FromDer, Tag};

use super::name::{TYPES, escape, text_of, unescape};
use crate::ids::hex_bytes;
use crate::limits::DISTINGUISHED_NAME_BYTES_MAX;

/// The maximum number of spellings of one name. Each costs two lookups. Beyond the limit, the remaining
/// attributes are tried only as plain text.
const SPELLINGS_MAX: usize = 1_000;

/// Lower-case attribute names as OpenSSL and Windows print them, for attributes that [`TYPES`] names
/// differently or does not list.
const ALIASES: [(&str, &str); 24] = [
    ("e", "emailAddress"),
    ("s", "ST"),
    ("userid", "UID"),
    ("sn", "2.5.4.4"),
    ("description", "2.5.4.13"),
    ("businesscategory", "2.5.4.15"),
    ("title", "2.5.4.12"),
    ("t", "2.5.4.12"),
    ("postalcode", "2.5.4.17"),
    ("name", "2.5.4.41"),
    ("gn", "2.5.4.42"),
    ("g", "2.5.4.42"),
    ("initials", "2.5.4.43"),
    ("i", "2.5.4.43"),
    ("generationqualifier", "2.5.4.44"),
    ("x500uniqueidentifier", "2.5.4.45"),
    ("dnqualifier", "2.5.4.46"),
    ("pseudonym", "2.5.4.65"),
    ("organizationidentifier", "2.5.4.97"),
    ("unstructuredname", "1.2.840.113549.1.9.2"),
    ("unstructuredaddress", "1.2.840.113549.1.9.8"),
    ("jurisdictionl", "1.3.6.1.4.1.311.60.2.1.1"),
    ("jurisdictionst", "1.3.6.1.4.1.311.60.2.1.2"),
    ("jurisdictionc", "1.3.6.1.4.1.311.60.2.1.3"),
];

/// An attribute of a distinguished name, as it was typed.
struct NameAttribute {
    /// The separator before this attribute.
    separator: char,
    name: String,
    value: String,
}

/// The spellings of an issuer name, the plain one first. Accepts the output of
/// [`name_text`](super::name_text) and of OpenSSL: with an `issuer=` prefix, with spaces and quotes, or as
/// `/C=DE/CN=x`.
pub fn spellings(text: &str) -> Vec<String> {
    if text.len() > DISTINGUISHED_NAME_BYTES_MAX {
        return vec![text.to_owned()];
    }
    let mut spellings = vec![String::new()];
    for (index, attribute) in attributes(text).iter().enumerate() {
        let mut values = values(attribute.value.trim());
        if spellings.len() * values.len() > SPELLINGS_MAX {
            values.truncate(1);
        }
        let name = stored_attribute_name(&attribute.name);
        // A newline or slash is equivalent to a comma.
        let separator = match (index, attribute.separator) {
            (0, _) => "",
            (_, '+') => "+",
            _ => ",",
        };
        let longer = |before: &String| {
            values.iter().map(|value| format!("{before}{separator}{name}={value}")).collect::<Vec<_>>()
        };
        spellings = spellings.iter().flat_map(longer).collect();
    }
    spellings
}

/// Parses the attributes, removing escapes and quotes. A piece without `=` belongs to the previous value,
/// which contained an unescaped separator.
fn attributes(text: &str) -> Vec<NameAttribute> {
    let mut attributes: Vec<NameAttribute> = Vec::new();
    for (separator, piece) in pieces(without_label(text)) {
        match (piece.split_once('='), attributes.last_mut()) {
            (Some((name, value)), _) => {
                attributes.push(NameAttribute {
                    separator,
                    name: name.trim().to_owned(),
                    value: value.to_owned(),
                });
            }
            (None, Some(last)) => {
                last.value.push(separator);
                last.value.push_str(&piece);
            }
            (None, None) => {}
        }
    }
    attributes
}

/// Strips OpenSSL's `issuer=` prefix, or the `Issuer:` prefix of other tools, from an issuer name.
pub fn without_label(text: &str) -> &str {
    let text = text.trim();
    let label =
        text.split_at_checked("issuer".len()).filter(|(label, _)| label.eq_ignore_ascii_case("issuer"));
    let rest = label.and_then(|(_, rest)| rest.trim_start().strip_prefix(['=', ':']));
    rest.map_or(text, str::trim_start)
}

/// Splits a name into pieces, each with its preceding separator.
fn pieces(text: &str) -> Vec<(char, String)> {
    let (separators, text): (&[u8], &str) = match text.strip_prefix('/') {
        Some(rest) => (b"/", rest),
        None => (b",+\n", text),
    };
    let mut pieces = vec![(',', Vec::new())];
    let mut quoted = false;
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let byte = match byte {
            b'"' => {
                quoted = !quoted;
                continue;
            }
            b'\\' => unescape(&mut rest),
            _ if !quoted && separators.contains(&byte) => {
                pieces.push((char::from(byte), Vec::new()));
                continue;
            }
            other => other,
        };
        pieces.last_mut().expect("never empty").1.push(byte);
    }
    let text =
        |(separator, piece): (char, Vec<u8>)| (separator, String::from_utf8_lossy(&piece).into_owned());
    pieces.into_iter().map(text).collect()
}

/// The stored name of an attribute: its short name in [`TYPES`], or else its OID.
pub(super) fn stored_attribute_name(typed: &str) -> String {
    let lower = typed.to_ascii_lowercase();
    let lower = lower.strip_prefix("oid.").unwrap_or(&lower);
    let alias = ALIASES.iter().find(|(alias, _)| *alias == lower);
    let short = TYPES.iter().find(|(oid, name)| *oid == lower || name.eq_ignore_ascii_case(lower));
    alias.or(short).map_or_else(|| lower.to_owned(), |(_, name)| (*name).to_owned())
}

/// The spellings of a value: as text, and in hexadecimal as the first release stored a `T61String` or
/// `BMPString`.
fn values(value: &str) -> Vec<String> {
    let mut values = vec![escape(value)];
    let latin: Option<Vec<u8>> = value.chars().map(|character| u8::try_from(character).ok()).collect();
    let bmp: Vec<u8> = value.encode_utf16().flat_map(u16::to_be_bytes).collect();
    values.extend(latin.into_iter().chain([bmp]).map(|contents| format!("#{}", hex::encode(&contents))));
    if let Some(bytes) = value.strip_prefix('#').and_then(hex_bytes) {
        values.extend(values_of_bytes(&bytes));
    }
    values
}

/// The possible values of a hex string: a BER encoding (RFC 4514 section 2.4) or, in responses of the first
/// release, the bare contents.
fn values_of_bytes(bytes: &[u8]) -> Vec<String> {
    let contents = [Tag::T61String, Tag::BmpString].map(|tag| text_of(tag, bytes));
    let mut values: Vec<String> = contents.into_iter().flatten().map(|text| escape(&text)).collect();
    if let Ok(([], value)) = Any::from_der(bytes) {
        values.push(format!("#{}", hex::encode(value.as_bytes())));
        values.extend(text_of(value.tag(), value.as_bytes()).map(|text| escape(&text)));
    }
    values
}
