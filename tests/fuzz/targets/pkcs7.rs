//! Reads arbitrary bytes as a PKCS#7 bundle.

use revoq_credentials::x509::Pkcs7Bundle;

use super::EventPairCoverage;

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    coverage.note(Pkcs7Bundle::is_bundle(data));
    let Ok(bundle) = Pkcs7Bundle::parse(data).inspect_err(|error| coverage.note(error)) else {
        return coverage;
    };
    let parts = || bundle.certificates.iter().chain(&bundle.crls);
    assert!(parts().map(Vec::len).sum::<usize>() < data.len(), "memory is proportional to the input");
    let is_unchanged = |part: &Vec<u8>| data.windows(part.len()).any(|bytes| bytes == part);
    assert!(parts().all(is_unchanged), "every certificate keeps its fingerprint");
    assert!(Pkcs7Bundle::parse(&data[..data.len() - 1]).is_err(), "truncation is detected");
    coverage.note((bundle.certificates.len(), bundle.crls.len()));
    coverage
}
