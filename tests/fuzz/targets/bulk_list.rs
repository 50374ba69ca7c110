//! Reads arbitrary bytes as a list to revoke, as certificates to import, and as a PEM bundle.

use std::mem::discriminant;
use std::path::Path;

use revoq_admin::bulk_list::{
    CertificateListOptions, Findings, Location, RevocationListOptions, parse_certificates, parse_revocations,
};
use revoq_credentials::pem;
use revoq_proto::input;

use super::EventPairCoverage;

pub(super) fn run(data: &[u8]) -> EventPairCoverage {
    let mut coverage = EventPairCoverage::default();
    let text = input::normalized(&String::from_utf8_lossy(data)).into_owned();
    let lines = 1..=text.lines().count();
    for has_issuer in [false, true] {
        let mut findings = Findings::default();
        let options = RevocationListOptions { has_issuer, serial_format: None };
        let entries = parse_revocations(&Location::of(Path::new("list")), &text, options, &mut findings);
        assert!(!entries.is_empty() || !findings.errors.is_empty(), "a list without entries is an error");
        assert!(entries.is_sorted_by(|one, next| one.0 < next.0), "a line has at most one entry");
        for (location, target) in &entries {
            assert!(lines.contains(&location.line));
            coverage.note(discriminant(target));
        }
        findings
            .errors
            .iter()
            .for_each(|(_, reason)| coverage.note(reason.rsplit(' ').take(3).collect::<Vec<_>>()));
    }
    for (line, block) in pem::decode_each(&text) {
        assert!(lines.contains(&line));
        coverage.note(block.is_ok());
    }
    let mut findings = Findings::default();
    let listed =
        parse_certificates(Path::new("list"), data, CertificateListOptions::default(), &mut findings);
    listed.iter().for_each(|one| coverage.note(discriminant(&one.status)));
    findings
        .errors
        .iter()
        .for_each(|(_, reason)| coverage.note(reason.split(' ').take(3).collect::<Vec<_>>()));
    coverage.note(pem::der_or_pem("csr", pem::CERTIFICATE_REQUEST, data).is_ok());
    coverage
}
