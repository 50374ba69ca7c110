//! Separates a set of certificates into leaves and their intermediates, whatever their order.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use revoq_credentials::Fingerprint;
use revoq_credentials::pem;
use revoq_credentials::x509::{self, Pkcs7Bundle};
use serde_json::Value;

use super::denials::Denials;
use super::manifest::SignedSecureElement;
use super::{CertificateListOptions, Findings, ListedCertificate, Location};
use crate::source_status::{self, SourceStatus};

/// The labels of PEM blocks that are often stored with certificates end in one of these.
const UNRELATED_LABELS: [&str; 3] = ["KEY", "PARAMETERS", "REQUEST"];
pub(super) const NOT_A_MANIFEST: &str = "--manifest-signer is given, but this is not a manifest entry";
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
pub(super) struct Bundle<'a> {
    options: CertificateListOptions<'a>,
    certificates: Vec<BundledCertificate>,
    pub(super) denials: Denials,
    seen: HashSet<Fingerprint>,
    duplicates: Vec<Location>,
    unrelated: Vec<Location>,
    has_manifest: bool,
}

impl<'a> Bundle<'a> {
    pub(super) fn new(options: CertificateListOptions<'a>) -> Bundle<'a> {
        let (certificates, denials, seen, duplicates, unrelated) = Default::default();
        Bundle { options, certificates, denials, seen, duplicates, unrelated, has_manifest: false }
    }

    /// Adds the blocks of PEM text, and returns whether it has any. `locate` turns a line into a location.
    pub(super) fn add_pem(
        &mut self,
        locate: impl Fn(usize) -> Location,
        text: &str,
        status: SourceStatus,
        findings: &mut Findings,
    ) -> bool {
        let blocks = pem::decode_each(text);
        let has_blocks = !blocks.is_empty();
        for (line, block) in blocks {
            let location = locate(line);
            match block {
                Ok(block)
                    if block.label == pem::CERTIFICATE
                        || pem::PKCS7_LABELS.contains(&block.label.as_str()) =>
                {
                    self.add_der(location, block.der, status, findings);
                }
                Ok(block) if block.label.ends_with("CRL") => self.add_crl(location, &block.der, findings),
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

    /// Adds a manifest entry, or the PEM at any depth of another record. Returns whether it concerns a certificate.
    pub(super) fn add_json(&mut self, location: &Location, record: &Value, findings: &mut Findings) -> bool {
        let mut is_relevant = false;
        let mut is_accepted = false;
        source_status::visit(record, Ok(SourceStatus::Accepted), &mut |value, status| {
            let element = SignedSecureElement::of(value);
            let text = value.as_str().filter(|text| source_status::has_pem(text));
            let id = aws_id(value);
            if element.is_none() && text.is_none() && id.is_none() {
                return;
            }
            is_relevant = true;
            is_accepted |= status == Ok(SourceStatus::Accepted);
            let status = match status {
                Ok(status) => status,
                Err(_)
                    if findings.may_hide_denial
                        && findings.errors.last().is_some_and(|(last, _)| last == location) =>
                {
                    return;
                }
                Err(reason) => return findings.reject_status(location.clone(), reason),
            };
            if let Some(element) = element {
                self.add_element(location, &element, status, findings);
            } else if let Some(text) = text {
                self.add_pem(|_| location.clone(), text, status, findings);
            } else if let Some(id) = id {
                self.denials.add(id, status);
            }
        });
        let is_certificate = |value: &Value| {
            value.as_str().is_some_and(source_status::has_pem)
                || SignedSecureElement::of(value).is_some()
                || aws_id(value).is_some()
        };
        if is_accepted && let Some(reason) = source_status::ignored_json_denial(record, &is_certificate) {
            findings.reject_status(location.clone(), reason);
        }
        is_relevant
    }

    fn add_element(
        &mut self,
        location: &Location,
        element: &SignedSecureElement<'_>,
        status: SourceStatus,
        findings: &mut Findings,
    ) {
        self.has_manifest = true;
        match element.certificates(self.options.manifest_signers) {
            Ok(all) => all.into_iter().for_each(|der| self.insert(location.clone(), der, status, findings)),
            Err(reason) => findings.reject(location.clone(), reason),
        }
    }

    /// Adds a certificate, or the contents of a PKCS#7 bundle.
    pub(super) fn add_der(
        &mut self,
        location: Location,
        der: Vec<u8>,
        status: SourceStatus,
        findings: &mut Findings,
    ) {
        if !self.options.manifest_signers.is_empty() {
            return findings.reject(location, NOT_A_MANIFEST);
        }
        if !Pkcs7Bundle::is_bundle(&der) {
            return self.insert(location, der, status, findings);
        }
        match Pkcs7Bundle::parse(&der) {
            Ok(Pkcs7Bundle { certificates, crls }) => {
                certificates.into_iter().for_each(|der| self.insert(location.clone(), der, status, findings));
                crls.iter().for_each(|der| self.add_crl(location.clone(), der, findings));
            }
            Err(reason) => findings.reject(location, reason),
        }
    }

    pub(super) fn add_crl(&mut self, location: Location, der: &[u8], findings: &mut Findings) {
        if let Err(reason) = self.denials.add_crl(der) {
            findings.reject_status(location, reason);
        }
    }

    fn insert(&mut self, location: Location, der: Vec<u8>, status: SourceStatus, findings: &mut Findings) {
        self.denials.add(Fingerprint::of(&der), status);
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
    /// the options allow them.
    pub(super) fn leaves(self, findings: &mut Findings) -> Vec<ListedCertificate> {
        let CertificateListOptions { allows_ca, manifest_signers } = self.options;
        if self.has_manifest && manifest_signers.is_empty() {
            findings.notes.push(
                "The manifest's signatures are not verified. To verify them, give --manifest-signer."
                    .to_owned(),
            );
        }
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
        let mut chains = HashMap::new();
        let mut listed = Vec::new();
        for BundledCertificate { location, der, issuer, is_ca, .. } in leaves {
            match chains.entry(issuer).or_insert_with_key(|issuer| intermediates(&by_subject, issuer)) {
                _ if is_ca && !allows_ca => {
                    findings.reject(
                        location,
                        "this is a CA certificate: remove it or, if a device presents it, give --allow-ca",
                    );
                }
                Some(chain) => listed.push(ListedCertificate {
                    status: self.denials.status(&der, chain),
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
    let mut names = vec![issuer];
    let mut searched = HashSet::new();
    let mut found = Vec::new();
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

/// AWS identifies a certificate by its fingerprint, and `list-certificates` gives nothing else.
fn aws_id(value: &Value) -> Option<Fingerprint> {
    value["certificateId"].as_str()?.parse().ok()
}
