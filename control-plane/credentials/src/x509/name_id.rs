//! Compares distinguished names as RFC 5280 section 7.1 requires.

use sha2::{Digest, Sha256};
use unicode_normalization::UnicodeNormalization;
use x509_parser::prelude::FromDer;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::value_text;
use crate::ids::Fingerprint;

/// Identifies a DER name regardless of string types, case, insignificant spaces and the order of the values
/// within an RDN. A malformed name matches only itself.
///
/// The result is frozen because it is part of row keys. It never equals the SHA-256 of a name's DER.
pub fn name_id(der: &[u8]) -> Fingerprint {
    match X509Name::from_der(der) {
        Ok(([], name)) => id_of(&name),
        _ => Fingerprint::of(&[b"malformed", der].concat()),
    }
}

pub(super) fn id_of(name: &X509Name<'_>) -> Fingerprint {
    let mut digest = Sha256::new_with_prefix("name");
    for rdn in name.iter_rdn() {
        let mut attributes: Vec<_> = rdn.iter().map(|one| (one.attr_type().as_bytes(), value(one))).collect();
        attributes.sort_unstable();
        digest.update((attributes.len() as u64).to_be_bytes());
        for part in attributes.iter().flat_map(|(oid, value)| [*oid, value]) {
            digest.update((part.len() as u64).to_be_bytes());
            digest.update(part);
        }
    }
    Fingerprint(digest.finalize().into())
}

fn value(attribute: &AttributeTypeAndValue<'_>) -> Vec<u8> {
    match value_text(attribute) {
        Some(text) => prepare(text).into_bytes(),
        // No UTF-8 text begins with this byte.
        None => [&[0xff], attribute.as_slice()].concat(),
    }
}

/// The string preparation of RFC 4518. Prohibited characters are kept, so that every name matches itself.
fn prepare(mut text: String) -> String {
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        text.make_ascii_lowercase();
    } else {
        let mapped = text.chars().filter(|character| !is_ignored(*character)).nfkd();
        // The round trip through uppercase folds characters such as ß and ς.
        let upper = mapped.flat_map(char::to_lowercase).flat_map(char::to_uppercase);
        text = upper.flat_map(char::to_lowercase).nfkc().collect();
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The characters that RFC 4518 section 2.2 maps to nothing.
fn is_ignored(character: char) -> bool {
    (character.is_control() && !character.is_whitespace())
        || matches!(u32::from(character),
            0xad | 0x34f | 0x6dd | 0x70f | 0x1806 | 0x180b..=0x180e | 0x200b..=0x200f | 0x202a..=0x202e
            | 0x2060..=0x2063 | 0x206a..=0x206f | 0xfe00..=0xfe0f | 0xfeff | 0xfff9..=0xfffc
            | 0x1_d173..=0x1_d17a | 0xe_0001 | 0xe_0020..=0xe_007f)
}
