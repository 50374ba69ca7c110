//! Reads arbitrary bytes as a CRL, including the entries, which are otherwise read only under a valid signature.

use std::mem::discriminant;

use revoq_pki::crl::{CrlError, UnverifiedCrl, decode};

use super::EventPairCoverage;

/// The headers of an entry, its serial number and its date, and the shortest date.
const ENTRY_BYTES_MIN: usize = 17;

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    match read(data, &mut coverage) {
        Err(CrlError::Malformed(field)) => coverage.note(field),
        result => coverage.note(result.as_ref().map_err(discriminant)),
    }
    coverage
}

fn read(data: &[u8], coverage: &mut EventPairCoverage) -> Result<(), CrlError> {
    let der = decode(data)?;
    coverage.note(*der == *data);
    let crl = UnverifiedCrl::from_der(&der)?;
    assert!(
        UnverifiedCrl::from_der(&der[..der.trim_ascii_end().len() - 1]).is_err(),
        "truncation is detected"
    );
    let entries = crl.entries()?;
    assert!(entries.listed.len() * ENTRY_BYTES_MIN <= data.len(), "memory is proportional to the input");
    entries.listed.iter().for_each(|entry| coverage.note(entry.reason));
    Ok(())
}
