//! The contents of a certificate that a device requests for itself.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_credentials::Millis;
use revoq_credentials::x509::value_text;
use revoq_proto::input;
use revoq_rows::Reader;
use revoq_state::query::renewals::RenewalApplicant;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::device::{self, DeviceSigningRequest};
use super::{PublicKey, SUBJECT_CHARACTERS_MAX, SubjectAltName, VerifiedCsr, random_id};
use crate::error::Error;

/// Lifetimes are shortened by up to this share, so that certificates renewed together do not expire together.
const JITTER_PERCENT: u64 = 10;

/// Builds the signing request. Only the key comes from the CSR: the names are those of the predecessor,
/// because policies may grant rights by them.
pub fn signing_request(
    reader: &dyn Reader,
    applicant: RenewalApplicant,
    csr: &[u8],
    now: Millis,
) -> Result<DeviceSigningRequest, Error> {
    let RenewalApplicant { tenant, device, policy, predecessor, .. } = applicant;
    let public_key = public_key(csr)?;
    let authority = device::authority(reader, &tenant, policy.authority.as_ref())?;
    let ttl_ms = jitter(policy.ttl_ms.min(authority.not_after.0.saturating_sub(now.0)))?;
    let (common_name, names) = predecessor.as_ref().and_then(|old| names(&old.der)).unwrap_or_default();
    let authority = Some(authority.name);
    let predecessor = predecessor.map(|old| old.fingerprint);
    Ok(DeviceSigningRequest {
        tenant,
        device,
        authority,
        common_name,
        ttl_ms,
        names,
        public_key,
        predecessor,
    })
}

/// Verifies a CSR in DER, PEM or base64 with any white space (RFC 8951), and returns its key.
fn public_key(csr: &[u8]) -> Result<PublicKey, Error> {
    let decoded = input::text(csr)
        .ok()
        .and_then(|text| STANDARD.decode(text.split_whitespace().collect::<String>()).ok());
    Ok(VerifiedCsr::parse(decoded.as_deref().unwrap_or(csr))?.public_key)
}

fn jitter(ttl_ms: u64) -> Result<u64, Error> {
    let random = u64::from_be_bytes(*random_id()?.first_chunk().expect("an id has 16 bytes"));
    Ok(ttl_ms - random % (ttl_ms / 100 * JITTER_PERCENT + 1))
}

/// Returns the common name and alternative names of a certificate that can be issued again. That excludes
/// the identity URI, which signing adds.
fn names(der: &[u8]) -> Option<(Option<String>, Vec<SubjectAltName>)> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let common_name = certificate.subject().iter_common_name().next().and_then(value_text);
    let common_name = common_name.filter(|name| (1..=SUBJECT_CHARACTERS_MAX).contains(&name.chars().count()));
    let extension = certificate.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    Some((common_name, names.filter_map(|name| SubjectAltName::requested("name", name).ok()).collect()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn a_renewal_csr_is_accepted_in_every_encoding() {
        let key = KeyPair::generate().expect("a key");
        let csr = CertificateParams::default().serialize_request(&key).expect("a request");
        let pem = csr.pem().expect("PEM");
        let expected = public_key(csr.der()).expect("DER");
        let lines: Vec<&str> = pem.lines().filter(|line| !line.starts_with('-')).collect();
        let commented = format!("\u{feff}Request:\r\n{pem}\r\n");
        for text in [lines.concat(), lines.join("\r\n") + "\n", lines.join(" \t"), commented] {
            assert_eq!(public_key(text.as_bytes()).expect(&text), expected);
        }
        for length in 0..csr.der().len() {
            public_key(STANDARD.encode(&csr.der()[..length]).as_bytes()).expect_err("truncated");
        }
    }

    #[test]
    fn renewal_lifetimes_vary_within_a_tenth() {
        let lifetimes: BTreeSet<u64> = (0..100).map(|_| jitter(1_000_000).expect("randomness")).collect();
        assert!(lifetimes.len() > 50 && lifetimes.iter().all(|ms| (900_000..=1_000_000).contains(ms)));
    }
}
