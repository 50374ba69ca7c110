//! Verifies the chain that an external CA returned for an issuing authority.

use std::collections::BTreeSet;

use revoq_credentials::limits::AUTHORITY_ISSUERS_MAX;
use revoq_credentials::subordinate::IssuerChain;
use revoq_credentials::x509::{self, DeviceUri, ParsedCertificate};
use revoq_credentials::{Millis, TenantName};
use revoq_state::authorities::SignedChain;
use x509_parser::certificate::X509Certificate;

use super::asn1::{ca_certificate, subject_key_identifier};
use super::{
    CertificateSubject, GeneratedKey, LeafKeyUsage, LeafProfile, SubjectAltName, Unsigned, device, lint,
    random_serial, seconds,
};
use crate::error::Error;

const TRIAL_DEVICE: &str = "trial";

/// One of the given certificates.
struct ChainMember<'a> {
    der: &'a [u8],
    parsed: ParsedCertificate,
    x509: X509Certificate<'a>,
}

impl<'a> ChainMember<'a> {
    fn parse(der: &'a [u8]) -> Result<ChainMember<'a>, Error> {
        Ok(ChainMember { der, parsed: device::parse(der)?, x509: ca_certificate(der)? })
    }

    fn invalid(&self, remedy: impl Into<String>) -> Error {
        Error::invalid("certificate", &self.parsed.subject_text, remedy)
    }

    fn ensure(&self, condition: bool, remedy: impl Into<String>) -> Result<(), Error> {
        if condition { Ok(()) } else { Err(self.invalid(remedy)) }
    }

    /// Checks that this is a valid CA certificate that permits `below` further ones.
    fn check_ca(&self, below: u32, now: Millis) -> Result<(), Error> {
        let ParsedCertificate { is_ca, not_before, not_after, .. } = self.parsed;
        self.ensure(is_ca, "its basic constraints lack CA:TRUE; have it issued as a CA certificate")?;
        let usage = self.x509.key_usage();
        let may_sign = usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        self.ensure(may_sign, "its key usage lacks keyCertSign; have it reissued")?;
        let constraints = self.x509.basic_constraints().ok().flatten();
        let allowed = constraints.and_then(|basic| basic.value.path_len_constraint).unwrap_or(u32::MAX);
        let remedy = format!(
            "its path length is {allowed}, but this chain needs {below}; use a CA closer to the root"
        );
        self.ensure(below <= allowed, remedy)?;
        self.ensure(not_before <= now, format!("it is not valid before {not_before}; try again then"))?;
        self.ensure(now < not_after, format!("it expired at {not_after}; have it renewed"))
    }

    /// Checks the additional requirements for the authority's own certificate.
    fn check_issuing(&self) -> Result<(), Error> {
        let signs_lists = self.x509.key_usage().ok().flatten().is_some_and(|usage| usage.value.crl_sign());
        self.ensure(signs_lists, "its key usage must include keyCertSign and cRLSign; have it reissued")?;
        let has_identifier = subject_key_identifier(&self.x509).is_some();
        self.ensure(has_identifier, "it has no subject key identifier; have it reissued with one")?;
        // `rcgen` cannot write other names as the issuer of a certificate.
        let mut types = BTreeSet::new();
        let is_plain = self.x509.subject().iter().all(|part| {
            part.iter().count() == 1 && part.iter().all(|one| types.insert(one.attr_type().to_id_string()))
        });
        let remedy = "its subject is empty, or repeats or combines attributes; have it reissued with the subject of the request";
        self.ensure(is_plain && !types.is_empty(), remedy)
    }

    /// Checks that the certificates issued under `current` also chain to this one.
    fn check_renews(&self, current: &ChainMember<'_>) -> Result<(), Error> {
        let remedy =
            format!("a renewal must keep the subject `{}` and its encoding", current.parsed.subject_text);
        self.ensure(self.parsed.subject == current.parsed.subject, remedy)?;
        let identifier = subject_key_identifier(&current.x509);
        let digits: Vec<_> = identifier.into_iter().flatten().map(|byte| format!("{byte:02X}")).collect();
        let remedy = format!("a renewal must keep the subject key identifier {}", digits.join(":"));
        self.ensure(subject_key_identifier(&self.x509) == identifier, remedy)
    }
}

/// A chain that is valid if a trial certificate below it is.
pub struct CheckedChain {
    /// The trial certificate.
    pub trial: Unsigned,
    profile: LeafProfile,
    chain: SignedChain,
    subject: String,
}

impl CheckedChain {
    /// Verifies that `given`, DER certificates in any order, are a path from a key to a root. For a renewal,
    /// `current` is the authority's certificate.
    pub fn new(
        spki: &[u8],
        current: Option<&[u8]>,
        given: &[Vec<u8>],
        now: Millis,
    ) -> Result<CheckedChain, Error> {
        let members = order(spki, given)?;
        (0..).zip(&members).try_for_each(|(below, member)| member.check_ca(below, now))?;
        let (own, above) = members.split_first().expect("the path starts with the authority");
        own.check_issuing()?;
        if let Some(current) = current {
            own.check_renews(&ChainMember::parse(current)?)?;
        }
        let issuers = IssuerChain::new(above.iter().map(|member| member.der.to_vec()));
        let chain = SignedChain {
            certificate: own.der.to_vec(),
            issuers: issuers
                .ok_or_else(|| own.invalid("it is self-signed; give the one that your CA issued"))?,
            not_before: above
                .iter()
                .map(|one| one.parsed.not_before)
                .fold(own.parsed.not_before, Millis::max),
            not_after: above.iter().map(|one| one.parsed.not_after).fold(own.parsed.not_after, Millis::min),
        };
        let profile = trial_profile(now)?;
        let subject = own.parsed.subject_text.clone();
        Ok(CheckedChain { trial: profile.unsigned(own.der)?, profile, chain, subject })
    }

    /// Verifies that device certificates are valid below the chain, given the signature of the trial certificate.
    pub fn finish(self, signature: &[u8]) -> Result<SignedChain, Error> {
        let CheckedChain { trial, profile, chain, subject } = self;
        let trial = trial.with_signature(signature)?;
        lint::check(&trial.as_slice().into(), &profile, &chain.certificate)?;
        let path = std::iter::once(chain.certificate.as_slice()).chain(chain.issuers.iter());
        verify_leaf(&trial, path, profile.not_before).map_err(|problem| {
            let remedy = format!(
                "a trial certificate below it failed validation ({problem}); the chain must allow client \
                 authentication, use no SHA-1, and have no name constraints on URIs or directory names"
            );
            Error::invalid("certificate", subject, remedy)
        })?;
        Ok(chain)
    }
}

/// Sorts the certificates from the one for `spki` to the root.
fn order<'a>(spki: &[u8], given: &'a [Vec<u8>]) -> Result<Vec<ChainMember<'a>>, Error> {
    let distinct: BTreeSet<&[u8]> = given.iter().map(Vec::as_slice).collect();
    let invalid = |remedy: &str| Error::invalid("chain", format!("{} certificate(s)", given.len()), remedy);
    if distinct.len() as u64 > AUTHORITY_ISSUERS_MAX + 1 {
        return Err(invalid(&format!(
            "give the authority's certificate and at most {AUTHORITY_ISSUERS_MAX} above it"
        )));
    }
    let mut rest = distinct.into_iter().map(ChainMember::parse).collect::<Result<Vec<_>, _>>()?;
    let own = rest.iter().position(|member| member.parsed.spki == spki).ok_or_else(|| {
        invalid("none is for this authority's key; have the output of `revoqctl authority request` signed")
    })?;
    let mut path = vec![rest.remove(own)];
    while let Some(last) = path.last().filter(|last| !x509::is_signed_by(last.der, last.der)) {
        let issuer =
            rest.iter().position(|issuer| x509::is_signed_by(last.der, issuer.der)).ok_or_else(|| {
                let issuer = &last.parsed.issuer_text;
                last.invalid(format!(
                    "its issuer `{issuer}` is missing; give every certificate up to the root"
                ))
            })?;
        path.push(rest.remove(issuer));
    }
    match rest.first() {
        Some(surplus) => {
            Err(surplus.invalid("it is not on the path from the authority to its root; remove it"))
        }
        None => Ok(path),
    }
}

/// The profile of a device certificate that lasts one second and whose key is discarded.
fn trial_profile(now: Millis) -> Result<LeafProfile, Error> {
    let device = TRIAL_DEVICE.parse().expect("a valid device name");
    Ok(LeafProfile {
        serial: random_serial()?.into(),
        subject: CertificateSubject { organization: None, common_name: Some(TRIAL_DEVICE.to_owned()) },
        public_key: GeneratedKey::new()?.public(),
        names: vec![SubjectAltName::Uri(DeviceUri { tenant: TenantName::default(), device }.to_string())],
        usage: LeafKeyUsage::Client,
        not_before: seconds(now),
        not_after: seconds(now).plus(1_000),
        status_urls: None,
    })
}

/// Validates a DER leaf as a server does that trusts the last certificate of `chain`.
pub(super) fn verify_leaf<'a>(
    leaf: &[u8],
    chain: impl Iterator<Item = &'a [u8]>,
    now: Millis,
) -> Result<(), String> {
    let mut intermediates: Vec<_> = chain.map(<[u8]>::to_vec).collect();
    let root = intermediates.pop().unwrap_or_default();
    x509::verify_path(leaf, &intermediates, &root, now)
}
