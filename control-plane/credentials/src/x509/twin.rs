//! The twin certificate that anyone can derive from an ECDSA signature.
//!
//! If (r, s) is a valid signature, so is (r, n - s), where n is the order of the curve. The resulting
//! certificate has the same contents and is equally valid, but has a different fingerprint.

use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::dotted;
use crate::ids::hex_bytes;

/// The OID prefix of ECDSA signature algorithms (RFC 5758 section 3.2).
const ECDSA: &str = "1.2.840.10045.4.";
/// The orders of P-256, P-384 and P-521 (FIPS 186-5).
const ORDERS: [&str; 3] = [
    "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
    "ffffffffffffffffffffffffffffffffffffffffffffffffc7634d81f4372ddf581a0db248b0a77aecec196accc52973",
    "01fffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffa51868783bf2f966b7fcc0148f709a5d03bb5c9b8899c47\
     aebb6fb71e91386409",
];
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;

/// The twin of a DER certificate, in DER; `None` if it has none.
pub fn twin(der: &[u8]) -> Option<Vec<u8>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    if !dotted(&certificate.signature_algorithm.algorithm).starts_with(ECDSA) {
        return None;
    }
    let (signature, _) = element(&certificate.signature_value.data, SEQUENCE)?;
    let (r, rest) = element(signature, INTEGER)?;
    let (s, _) = element(rest, INTEGER)?;
    let [r, s] = [r, s].map(|number| number.strip_prefix(&[0]).unwrap_or(number));
    let orders = ORDERS.iter().filter_map(|order| hex_bytes(order));
    let order = orders.into_iter().find(|order| order.len() >= r.len().max(s.len()))?;
    let signature = [integer(r), integer(&difference(&order, s))].concat();
    // A certificate consists of the signed data, the algorithm and the signature.
    let (content, _) = element(der, SEQUENCE)?;
    let (_, behind) = element(content, SEQUENCE)?;
    let (_, behind) = element(behind, SEQUENCE)?;
    let unchanged = &content[..content.len() - behind.len()];
    let signature = [&[0], &encoded(SEQUENCE, &signature)[..]].concat();
    Some(encoded(SEQUENCE, &[unchanged, &encoded(BIT_STRING, &signature)].concat()))
}

/// Splits off the first DER element, which must have this tag. Returns its contents and the remaining bytes.
fn element(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    let (&length, rest) = der.strip_prefix(&[tag])?.split_first()?;
    let (length, rest) = match length {
        0..0x80 => (usize::from(length), rest),
        _ => {
            let (bytes, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
            (
                bytes
                    .iter()
                    .try_fold(0_usize, |all, byte| all.checked_mul(256)?.checked_add((*byte).into()))?,
                rest,
            )
        }
    };
    rest.split_at_checked(length)
}

fn encoded(tag: u8, contents: &[u8]) -> Vec<u8> {
    let length = contents.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut der = vec![tag];
    match (length, u8::try_from(length.len())) {
        ([], _) => der.push(0),
        ([short @ 0..0x80], _) => der.push(*short),
        (long, count) => {
            der.push(0x80 | count.unwrap_or_default());
            der.extend_from_slice(long);
        }
    }
    der.extend_from_slice(contents);
    der
}

/// Encodes a non-negative big-endian number as a DER integer.
fn integer(number: &[u8]) -> Vec<u8> {
    let start = number.iter().position(|byte| *byte != 0).unwrap_or(number.len());
    let number = &number[start..];
    let sign: &[u8] = if number.first().is_none_or(|first| first & 0x80 != 0) { &[0] } else { &[] };
    encoded(INTEGER, &[sign, number].concat())
}

/// Subtracts big-endian numbers. `less` must not be longer than `from`.
fn difference(from: &[u8], less: &[u8]) -> Vec<u8> {
    let mut digits = from.to_vec();
    let mut borrows = false;
    let less = less.iter().rev().copied().chain(std::iter::repeat(0));
    for (digit, less) in digits.iter_mut().rev().zip(less) {
        let (first, once) = digit.overflowing_sub(less);
        let (second, twice) = first.overflowing_sub(borrows.into());
        *digit = second;
        borrows = once || twice;
    }
    digits
}
