//! Serial numbers that identify a certificate's predecessor, even if the certificate's row is lost.
//!
//! The first 10 of the 16 bytes are random. The next 2 are a hash of them, which shows that there is a tag. The
//! last 4 also hash the predecessor's fingerprint. The issuer's signature protects them.

use crate::ids::{Fingerprint, Serial};

const RANDOM_BYTES: usize = 10;
const MARKER_BYTES: usize = 2;

/// Replaces the end of a random serial number with the tag for a predecessor, or for having none.
pub fn tagged_serial(mut serial: [u8; 16], predecessor: Option<&Fingerprint>) -> [u8; 16] {
    let (random, tag) = serial.split_at_mut(RANDOM_BYTES);
    let hash = Fingerprint::of(&[&*random, predecessor.map_or(&[][..], |one| &one.0[..])].concat());
    tag.copy_from_slice(&hash.0[..tag.len()]);
    tag[..MARKER_BYTES].copy_from_slice(&Fingerprint::of(random).0[..MARKER_BYTES]);
    serial
}

/// Whether a serial number has that tag. Those of release 0.3.0 and earlier have none.
pub(crate) fn has_tag(serial: &Serial, predecessor: Option<&Fingerprint>) -> bool {
    <[u8; 16]>::try_from(serial.as_bytes()).is_ok_and(|serial| tagged_serial(serial, predecessor) == serial)
}

/// Whether a serial number has a tag for any predecessor. One in 65,536 numbers without a tag seems to have one.
pub(crate) fn has_any_tag(serial: &Serial) -> bool {
    <[u8; 16]>::try_from(serial.as_bytes())
        .is_ok_and(|serial| tagged_serial(serial, None).starts_with(&serial[..RANDOM_BYTES + MARKER_BYTES]))
}
