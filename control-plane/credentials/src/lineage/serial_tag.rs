//! Serial numbers that identify a certificate's predecessor, even if the certificate's row is lost.
//!
//! The last 6 of the 16 bytes are a hash of the first 10, which are random, and of the predecessor's
//! fingerprint. The issuer's signature protects them.

use crate::ids::{Fingerprint, Serial};

const RANDOM_BYTES: usize = 10;

/// Replaces the end of a random serial number with the tag for a predecessor, or for having none.
pub fn tagged_serial(mut serial: [u8; 16], predecessor: Option<&Fingerprint>) -> [u8; 16] {
    let (random, tag) = serial.split_at_mut(RANDOM_BYTES);
    let hash = Fingerprint::of(&[&*random, predecessor.map_or(&[][..], |one| &one.0[..])].concat());
    tag.copy_from_slice(&hash.0[..tag.len()]);
    serial
}

/// Whether a serial number has that tag. Those of release 0.3.0 and earlier have none.
pub fn has_tag(serial: &Serial, predecessor: Option<&Fingerprint>) -> bool {
    <[u8; 16]>::try_from(serial.as_bytes()).is_ok_and(|serial| tagged_serial(serial, predecessor) == serial)
}

/// Marks the serial number of a certificate that descends from a registered one. It then begins with the bits 001, and
/// every other serial number that Revoq generates begins with 01.
pub fn mark_external_origin(serial: &mut [u8; 16]) {
    serial[0] = serial[0] & 0x1f | 0x20;
}

/// Whether the serial number of an issued certificate has [that mark](mark_external_origin).
pub fn has_external_origin(serial: &Serial) -> bool {
    matches!(<[u8; 16]>::try_from(serial.as_bytes()), Ok([0x20..=0x3f, ..]))
}
