//! Path validation for X.509 v1 leaves, which `webpki` cannot read.
//!
//! A v1 certificate has no extensions, so only its signature is left to check. The certificates above it are
//! checked by the rules of RFC 5280 section 6.1. Name constraints are not evaluated: a path that has any is
//! rejected.

use webpki::ALL_VERIFICATION_ALGS;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer;

use super::millis;
use super::path::{ISSUER_EXPIRED, ISSUER_NOT_VALID_YET};
use super::path_problem::broken_link;
use crate::ids::Millis;

/// Verifies the path from a v1 leaf through intermediate certificates to an authority.
pub(super) fn verify_path(
    leaf: &[u8],
    intermediates: &[&[u8]],
    authority: &[u8],
    now: Millis,
) -> Result<(), String> {
    let all = [&[leaf][..], intermediates, &[authority]].concat();
    let mut signed = read(leaf)?;
    let authority = read(authority)?;
    let mut unused: Vec<_> = intermediates.iter().filter_map(|der| read(der).ok()).collect();
    let mut depth = 0;
    while !is_signed_strongly(&signed, &authority) {
        let signer = unused.iter().position(|signer| is_signed_strongly(&signed, signer));
        let signer = signer.ok_or_else(|| broken_link(&all))?;
        signed = unused.remove(signer);
        check_intermediate(&signed, depth, now)?;
        depth += 1;
    }
    check_unconstrained(&authority)
}

fn read(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    X509Certificate::from_der(der).map(|(_, certificate)| certificate).map_err(super::describe)
}

/// Accepts the signature algorithms that `webpki` accepts for other certificates.
pub(super) fn is_signed_strongly(certificate: &X509Certificate<'_>, signer: &X509Certificate<'_>) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    let signed = certificate.tbs_certificate.as_ref();
    let signature = &certificate.signature_value.data;
    certificate.issuer().as_raw() == signer.subject().as_raw()
        && ALL_VERIFICATION_ALGS
            .iter()
            .any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
}

/// `depth` is the number of intermediate certificates between this one and the leaf.
fn check_intermediate(certificate: &X509Certificate<'_>, depth: u32, now: Millis) -> Result<(), String> {
    let constraints = certificate.basic_constraints().ok().flatten().map(|extension| extension.value);
    let validity = certificate.validity();
    let problem = match constraints.filter(|constraints| constraints.ca) {
        None => "an intermediate in its chain is not a CA certificate",
        Some(constraints) if constraints.path_len_constraint.is_some_and(|most| depth > most) => {
            "its chain exceeds an intermediate's path length constraint"
        }
        Some(_) if now < millis(validity.not_before) => ISSUER_NOT_VALID_YET,
        Some(_) if now > millis(validity.not_after) => ISSUER_EXPIRED,
        Some(_) if !certificate.extensions().iter().all(permits_clients) => {
            "an intermediate excludes client authentication or has an unknown critical extension"
        }
        Some(_) => return check_unconstrained(certificate),
    };
    Err(problem.to_owned())
}

fn permits_clients(extension: &X509Extension<'_>) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usage) => usage.client_auth,
        ParsedExtension::BasicConstraints(_)
        | ParsedExtension::KeyUsage(_)
        | ParsedExtension::SubjectAlternativeName(_)
        | ParsedExtension::NameConstraints(_) => true,
        _ => !extension.critical,
    }
}

fn check_unconstrained(certificate: &X509Certificate<'_>) -> Result<(), String> {
    match certificate.name_constraints() {
        Ok(None) => Ok(()),
        _ => Err("it is X.509 v1, and a CA in its chain has name constraints: issue it as v3".to_owned()),
    }
}
