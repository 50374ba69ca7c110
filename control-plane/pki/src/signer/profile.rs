//! Profiles of the certificates that the control plane issues.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyUsagePurpose, SerialNumber,
};
use revoq_credentials::Millis;
pub use revoq_credentials::lineage::BACKDATED_MS;
use time::OffsetDateTime;

use super::{AuthorityPublicKey, PublicKey, StatusUrls, SubjectAltName, Unsigned, random_serial};
use crate::error::Error;

/// The maximum length of a common name or organization, in characters (X.520).
pub const SUBJECT_CHARACTERS_MAX: usize = 64;

/// Returns the start of validity for a certificate issued at `now`, in whole seconds.
pub fn not_before(now: Millis) -> Millis {
    seconds(Millis(now.0.saturating_sub(BACKDATED_MS)))
}

/// Rounds down to whole seconds, the resolution of X.509 times.
pub fn seconds(time: Millis) -> Millis {
    Millis(time.0 / 1_000 * 1_000)
}

/// The profile of a CA certificate.
#[derive(Clone, Debug)]
pub struct AuthorityProfile {
    pub common_name: String,
    pub not_before: Millis,
    pub not_after: Millis,
    /// The path length constraint: the maximum number of intermediate authorities below this one.
    pub path_length: u8,
}

impl AuthorityProfile {
    /// Builds the self-signed certificate for a key.
    pub fn unsigned(&self, key: AuthorityPublicKey) -> Result<Unsigned, Error> {
        let params = self.params()?;
        Unsigned::capture(key, |key| params.self_signed(key))
    }

    pub(super) fn params(&self) -> Result<CertificateParams, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        params.serial_number = Some(SerialNumber::from_slice(&random_serial()?));
        params.not_before = date(self.not_before)?;
        params.not_after = date(self.not_after)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(self.path_length));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.use_authority_key_identifier_extension = true;
        Ok(params)
    }
}

/// The extended key usage of a leaf certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeafKeyUsage {
    Client,
    Server,
    /// For replicas, which are both clients and servers of each other.
    Both,
}

impl LeafKeyUsage {
    pub(crate) fn is_client(self) -> bool {
        self != LeafKeyUsage::Server
    }

    pub(crate) fn is_server(self) -> bool {
        self != LeafKeyUsage::Client
    }
}

/// A subject of at most two attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificateSubject {
    pub(crate) organization: Option<String>,
    pub common_name: Option<String>,
}

/// The profile of an end-entity certificate.
#[derive(Clone, Debug)]
pub(crate) struct LeafProfile {
    pub serial: Vec<u8>,
    pub subject: CertificateSubject,
    pub public_key: PublicKey,
    pub names: Vec<SubjectAltName>,
    pub usage: LeafKeyUsage,
    pub status_urls: Option<StatusUrls>,
    pub not_before: Millis,
    pub not_after: Millis,
}

impl LeafProfile {
    /// Builds the certificate, below the authority with this DER certificate.
    pub(super) fn unsigned(&self, authority: &[u8]) -> Result<Unsigned, Error> {
        let params = self.params()?;
        Unsigned::issued_by(authority, |issuer| params.signed_by(&self.public_key, issuer))
    }

    pub(super) fn params(&self) -> Result<CertificateParams, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        if let Some(organization) = &self.subject.organization {
            params.distinguished_name.push(DnType::OrganizationName, organization.as_str());
        }
        if let Some(common_name) = &self.subject.common_name {
            params.distinguished_name.push(DnType::CommonName, common_name.as_str());
        }
        params.serial_number = Some(SerialNumber::from_slice(&self.serial));
        params.subject_alt_names =
            self.names.iter().map(SubjectAltName::to_rcgen).collect::<Result<_, _>>()?;
        params.not_before = date(self.not_before)?;
        params.not_after = date(self.not_after)?;
        // Sets CA:FALSE and adds the subject key identifier.
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        if let Some(urls) = &self.status_urls {
            urls.add_to(&mut params)?;
        }
        if self.usage.is_client() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        if self.usage.is_server() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.use_authority_key_identifier_extension = true;
        Ok(params)
    }
}

pub(super) fn date(time: Millis) -> Result<OffsetDateTime, Error> {
    let seconds = i64::try_from(time.0 / 1_000).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds)
        .map_err(|_| Error::Signing(format!("{} ms is outside the range of X.509 times", time.0)))
}
