//! OCSP requests and responses (RFC 6960). They are signed with the sealed key of an authority or of its responder.

use std::time::Duration;

use aws_lc_rs::digest::{self, SHA1_FOR_LEGACY_USE_ONLY, digest};
use revoq_credentials::{Authority, Millis, Serial};
use revoq_state::admission::publication::PublishedStatus;
use revoq_state::revocation::Revocation;
use x509_cert::Certificate;
use x509_cert::der::asn1::{GeneralizedTime, OctetString};
use x509_cert::der::oid::db::rfc5912::{ID_SHA_1, ID_SHA_256, ID_SHA_384, ID_SHA_512};
use x509_cert::der::oid::db::rfc6960::ID_PKIX_OCSP_NONCE;
use x509_cert::der::{self, Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::CrlReason;
use x509_ocsp::{
    BasicOcspResponse, CertId, CertStatus, OcspGeneralizedTime, OcspRequest, OcspResponse, ResponderId,
    ResponseData, RevokedInfo, SingleResponse, Version,
};
use x509_parser::certificate::X509Certificate;

use super::asn1::{self, ca_certificate, encoding_error};
use super::{SealedKeySigner, sealed_key};
use crate::error::Error;

/// The maximum number of certificates in one OCSP request. One with more gets `malformedRequest`.
pub const OCSP_CERTIFICATES_MAX: usize = 16; // limit: publication
/// The size of an encoded nonce of 128 bytes, the longest that RFC 9654 allows.
const NONCE_BYTES_MAX: usize = 131;
/// The time from the thisUpdate of a response to its nextUpdate.
const VALIDITY_MS: u64 = 5 * 60_000;

/// An unsigned error response (RFC 6960 section 2.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OcspFailure {
    MalformedRequest,
    InternalError,
    TryLater,
    /// The request concerns another issuer.
    Unauthorized,
}

impl OcspFailure {
    pub fn to_der(self) -> Vec<u8> {
        let response = match self {
            OcspFailure::MalformedRequest => OcspResponse::malformed_request(),
            OcspFailure::InternalError => OcspResponse::internal_error(),
            OcspFailure::TryLater => OcspResponse::try_later(),
            OcspFailure::Unauthorized => OcspResponse::unauthorized(),
        };
        response.to_der().expect("the response has a fixed size")
    }
}

/// A valid request. Its signature, if any, is ignored.
pub struct OcspQuery {
    certificates: Vec<CertId>,
    nonce: Option<Extension>,
}

impl OcspQuery {
    /// Parses a DER request. Returns `None` if it is malformed, exceeds a limit or has an unknown critical
    /// extension.
    pub fn parse(der: &[u8]) -> Option<OcspQuery> {
        let request = OcspRequest::from_der(der).ok()?.tbs_request;
        let extensions = request.request_extensions.into_iter().flatten();
        let (mut nonces, others): (Vec<_>, Vec<_>) =
            extensions.partition(|one| one.extn_id == ID_PKIX_OCSP_NONCE);
        let per_certificate =
            request.request_list.iter().flat_map(|one| &one.single_request_extensions).flatten();
        let has_critical = per_certificate.chain(&others).any(|extension| extension.critical);
        let certificates: Vec<_> = request.request_list.into_iter().map(|one| one.req_cert).collect();
        // The response repeats each CertID, so parameters would let a client have arbitrary data signed.
        let has_parameters =
            certificates.iter().flat_map(|id| &id.hash_algorithm.parameters).any(|any| !any.is_null());
        let is_within_limits = (1..=OCSP_CERTIFICATES_MAX).contains(&certificates.len())
            && nonces.iter().all(|nonce| nonce.extn_value.as_bytes().len() <= NONCE_BYTES_MAX);
        (is_within_limits && !has_critical && !has_parameters)
            .then(|| OcspQuery { certificates, nonce: nonces.pop() })
    }

    pub fn has_nonce(&self) -> bool {
        self.nonce.is_some()
    }

    /// Whether every requested certificate names the subject and the key of `authority`.
    pub fn is_for(&self, authority: &Authority) -> Result<bool, Error> {
        let issuer = ca_certificate(&authority.der)?;
        Ok(self.certificates.iter().all(|id| names_issuer(id, &issuer)))
    }

    /// The requested serial numbers. `None` stands for one that is too long to have been issued.
    pub fn serials(&self) -> impl Iterator<Item = Option<Serial>> {
        self.certificates.iter().map(|id| Serial::from_bytes(id.serial_number.as_bytes()).ok())
    }

    fn response_data(
        &self,
        public_key: &[u8],
        statuses: &[PublishedStatus],
        now: Millis,
    ) -> der::Result<ResponseData> {
        let single = |(id, status): (&CertId, &PublishedStatus)| {
            Ok(SingleResponse {
                cert_id: id.clone(),
                cert_status: cert_status(*status)?,
                this_update: time(now)?,
                next_update: Some(time(now.plus(VALIDITY_MS))?),
                single_extensions: None,
            })
        };
        Ok(ResponseData {
            version: Version::V1,
            responder_id: ResponderId::ByKey(OctetString::new(
                digest(&SHA1_FOR_LEGACY_USE_ONLY, public_key).as_ref(),
            )?),
            produced_at: time(now)?,
            responses: self.certificates.iter().zip(statuses).map(single).collect::<der::Result<_>>()?,
            response_extensions: self.nonce.clone().map(|nonce| vec![nonce]),
        })
    }
}

impl SealedKeySigner {
    /// Returns a DER response. `statuses` correspond to [`OcspQuery::serials`]. `responder` is the DER certificate of
    /// the sealed key, if that is not the authority's own.
    pub fn sign_ocsp(
        &self,
        authority: &Authority,
        responder: Option<&[u8]>,
        query: &OcspQuery,
        statuses: &[PublishedStatus],
        now: Millis,
    ) -> Result<Vec<u8>, Error> {
        let key = self.open_key(sealed_key(authority)?)?;
        let tbs_response_data =
            query.response_data(key.pair().public_key_raw(), statuses, now).map_err(encoding_error)?;
        let (signature_algorithm, signature) = asn1::sign(&key, &tbs_response_data)?;
        // The certificates only help the client to build a path, so one that is not strict DER is omitted.
        let chain = responder.into_iter().chain(authority.chain());
        let certs = Some(chain.filter_map(|der| Certificate::from_der(der).ok()).collect());
        let response = BasicOcspResponse { tbs_response_data, signature_algorithm, signature, certs };
        OcspResponse::successful(response).and_then(|response| response.to_der()).map_err(encoding_error)
    }
}

fn names_issuer(id: &CertId, issuer: &X509Certificate<'_>) -> bool {
    let algorithm = match id.hash_algorithm.oid {
        ID_SHA_1 => &SHA1_FOR_LEGACY_USE_ONLY,
        ID_SHA_256 => &digest::SHA256,
        ID_SHA_384 => &digest::SHA384,
        ID_SHA_512 => &digest::SHA512,
        _ => return false,
    };
    id.issuer_name_hash.as_bytes() == digest(algorithm, issuer.subject().as_raw()).as_ref()
        && id.issuer_key_hash.as_bytes()
            == digest(algorithm, &issuer.public_key().subject_public_key.data).as_ref()
}

fn cert_status(status: PublishedStatus) -> der::Result<CertStatus> {
    Ok(match status {
        PublishedStatus::Good => CertStatus::good(),
        PublishedStatus::Unknown => CertStatus::unknown(),
        PublishedStatus::Revoked(Revocation { time: revoked, reason }) => CertStatus::Revoked(RevokedInfo {
            revocation_time: time(revoked)?,
            revocation_reason: Some(CrlReason::try_from(reason as u32)?)
                .filter(|code| *code != CrlReason::Unspecified),
        }),
    })
}

fn time(time: Millis) -> der::Result<OcspGeneralizedTime> {
    GeneralizedTime::from_unix_duration(Duration::from_secs(time.0 / 1_000)).map(OcspGeneralizedTime)
}
