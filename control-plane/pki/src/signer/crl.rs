//! Builds the revocation list of an issuing authority (RFC 5280 section 5).

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use revoq_credentials::{Authority, RevocationReason, Serial};
use revoq_state::revocation::{CrlEdition, Revocation};

use super::Unsigned;
use super::asn1::{ca_certificate, subject_key_identifier};
use super::profile::date;
use crate::error::Error;

/// Builds a complete CRL. The same arguments give the same content.
pub fn unsigned_crl(
    authority: &Authority,
    edition: &CrlEdition,
    entries: Vec<(Serial, Revocation)>,
) -> Result<Unsigned, Error> {
    let entry = |(serial, revocation): (Serial, Revocation)| {
        Ok(RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial.as_bytes()),
            revocation_time: date(revocation.time)?,
            reason_code: Some(reason_code(revocation.reason)),
            invalidity_date: None,
        })
    };
    let key_identifier = subject_key_identifier(&ca_certificate(&authority.der)?)
        .ok_or_else(|| Error::corrupt("a CA certificate", "it has no key identifier"))?;
    let params = CertificateRevocationListParams {
        this_update: date(edition.this_update)?,
        next_update: date(edition.next_update())?,
        crl_number: edition.number.into(),
        issuing_distribution_point: None,
        revoked_certs: entries.into_iter().map(entry).collect::<Result<_, Error>>()?,
        key_identifier_method: KeyIdMethod::PreSpecified(key_identifier.to_vec()),
    };
    Unsigned::issued_by(&authority.der, |issuer| params.signed_by(issuer))
}

fn reason_code(reason: RevocationReason) -> rcgen::RevocationReason {
    use rcgen::RevocationReason as Code;
    match reason {
        RevocationReason::Unspecified => Code::Unspecified,
        RevocationReason::KeyCompromise => Code::KeyCompromise,
        RevocationReason::CaCompromise => Code::CaCompromise,
        RevocationReason::AffiliationChanged => Code::AffiliationChanged,
        RevocationReason::Superseded => Code::Superseded,
        RevocationReason::CessationOfOperation => Code::CessationOfOperation,
        RevocationReason::CertificateHold => Code::CertificateHold,
        RevocationReason::PrivilegeWithdrawn => Code::PrivilegeWithdrawn,
        RevocationReason::AaCompromise => Code::AaCompromise,
    }
}
