//! Separates a set of certificates into leaves and their intermediates, whatever their order.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use revoq_credentials::{Fingerprint, x509};
use revoq_proto::pem;

use super::{Findings, ListedCertificate, Location};

/// The labels of PEM blocks that are often stored with certificates end in one of these.
const UNRELATED_LABELS: [&str; 4] = ["KEY", "PARAMETERS", "REQUEST", "CRL"];
/// The maximum number of CA certificates that may be above one leaf, judging by their names.
const CANDIDATES_MAX: usize = 32;

struct BundledCertificate {
    location: Location,
    der: Vec<u8>,
    issuer: Fingerprint,
    subject: Fingerprint,
    is_ca: bool,
    is_version_1: bool,
}

/// The distinct certificates of one or more files.
#[derive(Default)]
pub(super) struct Bundle {
    certificates: Vec<BundledCertificate>,
    seen: HashSet<Fingerprint>,
    duplicates: Vec<Location>,
    unrelated: Vec<Location>,
}

impl Bundle {
    /// Adds the blocks of a PEM file, and returns whether it has any.
    pub(super) fn add_pem(&mut self, file: &Location, text: &str, findings: &mut Findings) -> bool {
        let blocks = pem::decode_each(text);
        let has_blocks = !blocks.is_empty();
        for (line, block) in blocks {
            let location = file.at(line);
            match block {
                Ok(block) if block.label == pem::CERTIFICATE => self.add_der(location, block.der, findings),
                Ok(block) if UNRELATED_LABELS.iter().any(|end| block.label.ends_with(end)) => {
                    self.unrelated.push(location);
                }
                Ok(block) => findings.reject(
                    location,
                    format!("found the PEM block {}: convert it to CERTIFICATE with openssl", block.label),
                ),
                Err(reason) => findings.reject(location, reason),
            }
        }
        has_blocks
    }

    pub(super) fn add_der(&mut self, location: Location, der: Vec<u8>, findings: &mut Findings) {
        match x509::parse(&der) {
            Err(error) => findings.reject(location, error),
            Ok(parsed) if !self.seen.insert(parsed.fingerprint) => self.duplicates.push(location),
            Ok(x509::ParsedCertificate { issuer, subject, is_ca, version, .. }) => {
                self.certificates.push(BundledCertificate {
                    location,
                    der,
                    issuer: x509::name_id(&issuer),
                    subject: x509::name_id(&subject),
                    is_ca,
                    is_version_1: version == 1,
                });
            }
        }
    }

    /// Returns the certificates that issued none of the others. CA certificates among them are errors, unless
    /// `allows_ca` is set.
    pub(super) fn leaves(self, allows_ca: bool, findings: &mut Findings) -> Vec<ListedCertificate> {
        findings.skipped(&self.unrelated, "PEM block", "without a certificate");
        findings.skipped(&self.duplicates, "duplicate", "of earlier certificates");
        let issued = self.certificates.iter().filter(|one| one.issuer != one.subject);
        let names: HashSet<_> = issued.map(|one| one.issuer).collect();
        let is_issuer =
            |one: &BundledCertificate| (one.is_ca || one.is_version_1) && names.contains(&one.subject);
        let (issuers, leaves): (Vec<_>, Vec<_>) = self.certificates.into_iter().partition(is_issuer);
        let locations: Vec<_> = issuers.iter().map(|one| one.location.clone()).collect();
        findings.skipped(&locations, "CA certificate", "used only to complete chains");
        let mut by_subject: HashMap<&Fingerprint, Vec<_>> = HashMap::new();
        // A root links nothing, and would be stored again with every leaf.
        for issuer in issuers.iter().filter(|one| !x509::is_signed_by(&one.der, &one.der)) {
            by_subject.entry(&issuer.subject).or_default().push(issuer);
        }
        let (mut chains, mut listed) = (HashMap::new(), Vec::new());
        for BundledCertificate { location, der, issuer, is_ca, .. } in leaves {
            match chains.entry(issuer).or_insert_with_key(|issuer| intermediates(&by_subject, issuer)) {
                _ if is_ca && !allows_ca => {
                    findings.reject(
                        location,
                        "this is a CA certificate: remove it or, if a device presents it, give --allow-ca",
                    );
                }
                Some(chain) => listed.push(ListedCertificate {
                    location,
                    der,
                    intermediates: Arc::clone(chain),
                    device: None,
                }),
                None => findings.reject(
                    location,
                    format!("over {CANDIDATES_MAX} CA certificates may be above this one: split the input"),
                ),
            }
        }
        listed
    }
}

/// Follows issuer names upwards. The control plane verifies the signatures.
fn intermediates(
    by_subject: &HashMap<&Fingerprint, Vec<&BundledCertificate>>,
    issuer: &Fingerprint,
) -> Option<Arc<[Vec<u8>]>> {
    let (mut names, mut searched, mut found) = (vec![issuer], HashSet::new(), Vec::new());
    while let Some(name) = names.pop() {
        for certificate in by_subject.get(name).filter(|_| searched.insert(name)).into_iter().flatten() {
            if found.len() == CANDIDATES_MAX {
                return None;
            }
            found.push(certificate.der.clone());
            names.push(&certificate.issuer);
        }
    }
    Some(found.into())
}
