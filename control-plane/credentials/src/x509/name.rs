//! Distinguished names as RFC 4514 strings, and a normal form to compare them by.

use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::prelude::FromDer;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::dotted;

/// The short attribute names of RFC 4514 section 3, plus two common ones that OpenSSL prints.
pub(super) const TYPES: [(&str, &str); 11] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.6", "C"),
    ("2.5.4.9", "STREET"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
    ("2.5.4.5", "serialNumber"),
];

/// Formats a name as an RFC 4514 string: the last RDN first, with `,` between RDNs and `+` between the values
/// of a multi-valued RDN.
pub fn name_text(name: &X509Name<'_>) -> String {
    let mut rdns: Vec<String> =
        name.iter_rdn().map(|rdn| rdn.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    rdns.reverse();
    rdns.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let name = attribute_name(attribute);
    let value = match value_text(attribute) {
        Some(text) => escape(&text),
        // A type without a text form is written in BER (RFC 4514 section 2.4).
        None => format!("#{}", hex::encode(attribute.attr_value().to_der_vec().unwrap_or_default())),
    };
    format!("{name}={value}")
}

/// The short name of an attribute's type, or else its OID.
pub(super) fn attribute_name(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = dotted(attribute.attr_type());
    TYPES.iter().find(|(known, _)| *known == oid).map_or_else(|| oid.clone(), |(_, name)| (*name).to_owned())
}

/// Whether a name is a valid attribute type.
pub(super) fn is_attribute(name: &str) -> bool {
    let is_oid = name.contains('.') && name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    is_oid || TYPES.iter().any(|(_, known)| *known == name)
}

/// Formats a DER name with [`name_text`]; `None` if it is malformed.
///
/// This text is frozen because `apply` writes it to the audit log.
pub fn name_text_of(der: &[u8]) -> Option<String> {
    X509Name::from_der(der).ok().map(|(_, name)| name_text(&name))
}

/// The text of an attribute's value, if it has a string type.
pub fn value_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    text_of(attribute.attr_value().tag(), attribute.as_slice())
}

/// Decodes the contents of a string type as OpenSSL does.
pub(super) fn text_of(tag: Tag, contents: &[u8]) -> Option<String> {
    let latin = || contents.iter().copied().map(char::from).collect();
    match tag {
        Tag::Utf8String => String::from_utf8(contents.to_vec()).ok(),
        // These types are ASCII, but other bytes occur in practice.
        Tag::NumericString | Tag::PrintableString | Tag::Ia5String | Tag::VisibleString => {
            Some(String::from_utf8(contents.to_vec()).unwrap_or_else(|_| latin()))
        }
        // In practice this type holds ISO 8859-1, not T.61.
        Tag::T61String => Some(latin()),
        Tag::BmpString => {
            let (units, []) = contents.as_chunks() else { return None };
            let units = units.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()
        }
        Tag::UniversalString => {
            let (units, []) = contents.as_chunks() else { return None };
            units.iter().copied().map(u32::from_be_bytes).map(char::from_u32).collect()
        }
        _ => None,
    }
}

/// Escapes an attribute value (RFC 4514 section 2.4).
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    let last = text.chars().count().saturating_sub(1);
    for (index, character) in text.chars().enumerate() {
        match character {
            '"' | '+' | ',' | ';' | '<' | '>' | '\\' => escaped.extend(['\\', character]),
            ' ' if index == 0 || index == last => escaped.push_str("\\ "),
            '#' if index == 0 => escaped.push_str("\\#"),
            '\0' => escaped.push_str("\\00"),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// The normal form of a name: unescaped, unquoted, lowercase, and without spaces around `,` and `=`. For
/// comparison and hashing, not for display.
pub fn normal_form(text: &str) -> String {
    rdns(text).join("\n")
}

/// The normal form with the RDNs reversed, which is the order that OpenSSL prints.
pub fn reversed(text: &str) -> String {
    let mut rdns = rdns(text);
    rdns.reverse();
    rdns.join("\n")
}

fn rdns(text: &str) -> Vec<String> {
    let mut rdns = vec![Vec::new()];
    let mut quoted = false;
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let byte = match byte {
            b',' if !quoted => {
                rdns.push(Vec::new());
                continue;
            }
            b'"' => {
                quoted = !quoted;
                continue;
            }
            b'\\' => unescape(&mut rest),
            other => other,
        };
        rdns.last_mut().expect("never empty").push(byte);
    }
    rdns.iter().map(|rdn| normal_rdn(&String::from_utf8_lossy(rdn))).collect()
}

/// Decodes the escape after a backslash: two hexadecimal digits, or a literal character.
pub(super) fn unescape(rest: &mut std::str::Bytes<'_>) -> u8 {
    let digit = |byte: Option<u8>| byte.and_then(|byte| char::from(byte).to_digit(16));
    let mut ahead = rest.clone();
    let pair = digit(ahead.next()).zip(digit(ahead.next()));
    match pair.and_then(|(high, low)| u8::try_from(high << 4 | low).ok()) {
        Some(byte) => {
            *rest = ahead;
            byte
        }
        None => rest.next().unwrap_or(b'\\'),
    }
}

fn normal_rdn(rdn: &str) -> String {
    let (name, value) = rdn.split_once('=').unwrap_or((rdn, ""));
    format!("{}={}", name.trim().to_lowercase(), value.trim().to_lowercase())
}
