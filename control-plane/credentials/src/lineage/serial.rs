//! The serial numbers of issued device certificates, which describe a certificate even if its row is lost.
//!
//! | Bytes | Content |
//! |---|---|
//! | 9 | The bits 001 if the certificate descends from a registered one, otherwise 01; then random bits |
//! | 7 | The [`HistoryPosition`] |
//! | 4 | The tag: a hash of the other bytes and of the predecessor's fingerprint |
//!
//! The issuer's signature protects them. Those of release 0.3.0 and earlier are 16 random bytes.

use super::HistoryPosition;
use crate::ids::{Fingerprint, Serial};

type SerialBytes = [u8; Serial::LENGTH_MAX];

const POSITION_OFFSET: usize = 9;
const TAG_OFFSET: usize = 16;

/// Builds a serial number from the beginning of a random one.
pub fn issued_serial(
    random: [u8; 16],
    position: HistoryPosition,
    predecessor: Option<&Fingerprint>,
) -> SerialBytes {
    let mut serial = SerialBytes::default();
    serial[..POSITION_OFFSET].copy_from_slice(&random[..POSITION_OFFSET]);
    serial[POSITION_OFFSET..TAG_OFFSET].copy_from_slice(&position.0);
    with_tag(serial, predecessor)
}

fn with_tag(mut serial: SerialBytes, predecessor: Option<&Fingerprint>) -> SerialBytes {
    let (rest, tag) = serial.split_at_mut(TAG_OFFSET);
    let hash = Fingerprint::of(&[&*rest, predecessor.map_or(&[][..], |one| &one.0[..])].concat());
    tag.copy_from_slice(&hash.0[..tag.len()]);
    serial
}

/// Whether a serial number has the tag for this predecessor, or for having none.
pub fn has_tag(serial: &Serial, predecessor: Option<&Fingerprint>) -> bool {
    SerialBytes::try_from(serial.as_bytes()).is_ok_and(|serial| with_tag(serial, predecessor) == serial)
}

/// The position in the serial number of an issued certificate.
pub fn position_of(serial: &Serial) -> Option<HistoryPosition> {
    let serial = SerialBytes::try_from(serial.as_bytes()).ok()?;
    serial[POSITION_OFFSET..TAG_OFFSET].try_into().ok().map(HistoryPosition)
}

/// Marks the random serial number of a certificate that descends from a registered one.
pub fn mark_external_origin(random: &mut [u8; 16]) {
    random[0] = random[0] & 0x1f | 0x20;
}

/// Whether the serial number of an issued certificate has [that mark](mark_external_origin).
pub fn has_external_origin(serial: &Serial) -> bool {
    matches!(SerialBytes::try_from(serial.as_bytes()), Ok([0x20..=0x3f, ..]))
}
