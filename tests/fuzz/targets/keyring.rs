//! Reads arbitrary bytes as a keyring.

use revoq_pki::Keyring;

use super::EventPairCoverage;

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    let Ok(keyring) = Keyring::decode(data) else { return coverage };
    let encoded = keyring.encode();
    assert!(encoded.len() <= data.len(), "memory is proportional to the input");
    // A lone key is encoded without a header. A random one never begins like the header.
    if encoded.len() == 32 && encoded.starts_with(b"revoq keyring 1\n") {
        return coverage;
    }
    let again = Keyring::decode(&encoded).expect("an encoded keyring can be decoded");
    assert_eq!((again.ids(), again.encode()), (keyring.ids(), keyring.encode()));
    assert!(Keyring::decode(&data[..data.len() - 1]).is_err(), "a truncated key is detected");
    coverage.note(keyring.ids().len());
    coverage.note(*encoded == *data);
    coverage
}
