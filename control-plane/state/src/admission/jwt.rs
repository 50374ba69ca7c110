//! Evaluates a JWT against its issuer and its device.

use std::sync::Arc;

use revoq_credentials::login::jwt::{InvalidJwt, JwtIdentity, JwtIssuer, UnverifiedJwt, VerifiedJwt};
use revoq_credentials::names::shorten;
use revoq_credentials::{
    AdmissionVerdict, DeviceName, JwtIssuerName, Millis, Refusal, RejectionCause, State, TenantName,
};
use revoq_rows::{ReadError, Reader};

use super::{AdmissionEvaluator, device_quota};
use crate::limits::JWT_CONNECTION_MS_MAX;
use crate::logins::query::jwt::{identity, is_revoked, issuers};
use crate::tenants::query::device;

/// Why a JWT is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwtRejection {
    /// No issuer of the tenant has this `iss`.
    #[error("tenant {0} has no JWT issuer for `iss` {1:?}")]
    UnknownIssuer(TenantName, String),
    /// No key of this issuer verifies the signature, but its URL may have a new key, even under a known `kid`.
    #[error("the JWT's signing key is unknown, or its signature is invalid")]
    UnknownKey(JwtIssuerName),
    /// The JWT does not satisfy the issuer's settings.
    #[error(transparent)]
    Invalid(InvalidJwt),
    /// The device does not exist, and the JWT may not create it.
    #[error("the JWT's device {0} does not exist")]
    UnknownDevice(DeviceName),
    /// The device does not exist, and its tenant may have no more.
    #[error("{1}")]
    DeviceQuota(DeviceName, Refusal),
    /// The JWT predates the deletion of its device, or of that device's credentials.
    #[error("the JWTs of device {0} were deleted: a new JWT needs an `iat` after {1}")]
    Deleted(DeviceName, Millis),
    /// The verdict on the JWT of this device.
    #[error("{1}")]
    Denied(DeviceName, RejectionCause),
}

/// Decides whether a tenant accepts a JWT. `open` decrypts a sealed secret. The setting `client_certificate`
/// is left to the broker node, which knows whether the client has a certificate too.
pub fn evaluate(
    reader: &dyn Reader,
    tenant: &TenantName,
    token: &[u8],
    now: Millis,
    open: &dyn Fn(&[u8]) -> Option<Vec<u8>>,
) -> Result<Result<VerifiedJwt, JwtRejection>, ReadError> {
    let token = match UnverifiedJwt::parse(token) {
        Ok(token) => token,
        Err(invalid) => return Ok(Err(JwtRejection::Invalid(invalid))),
    };
    let named = token.issuer().unwrap_or_default();
    let Some(issuer) = issuers(reader, tenant)?.into_iter().find(|issuer| issuer.config.issuer == named)
    else {
        return Ok(Err(JwtRejection::UnknownIssuer(tenant.clone(), shorten(named))));
    };
    let claims = match token.verify(&issuer, now, open) {
        Ok(claims) => claims,
        Err(InvalidJwt::UnknownKey | InvalidJwt::Signature) if issuer.config.jwks_url.is_some() => {
            return Ok(Err(JwtRejection::UnknownKey(issuer.name)));
        }
        Err(invalid) => return Ok(Err(JwtRejection::Invalid(invalid))),
    };
    let Some(identity) = usable_identity(reader, &issuer, &claims.device)? else {
        return Ok(Err(JwtRejection::UnknownDevice(claims.device)));
    };
    if let Some(after) = identity.issued_after.filter(|after| claims.issued <= Some(*after)) {
        return Ok(Err(JwtRejection::Deleted(claims.device, after)));
    }
    let jwt = VerifiedJwt {
        tenant: tenant.clone(),
        device: claims.device,
        identity: identity.fingerprint(),
        not_after: claims.not_after.min(now.plus(JWT_CONNECTION_MS_MAX)),
        basis: Arc::new(claims.basis),
        is_first_use: identity.first_used.is_none(),
    };
    if let Some(cause) = denial(reader, &issuer, &identity, &jwt, now)? {
        return Ok(Err(JwtRejection::Denied(jwt.device, cause)));
    }
    // Rejected devices retry indefinitely, and must not fill the log with refused commands.
    if jwt.is_first_use
        && device(reader, tenant, &jwt.device)?.is_none()
        && let Some(refusal) = device_quota::refusal(reader, tenant, 1)?
    {
        return Ok(Err(JwtRejection::DeviceQuota(jwt.device, refusal)));
    }
    Ok(Ok(jwt))
}

/// The identity of a device that exists, or that the issuer may create.
pub(crate) fn usable_identity(
    reader: &dyn Reader,
    issuer: &JwtIssuer,
    name: &DeviceName,
) -> Result<Option<JwtIdentity>, ReadError> {
    let exists = device(reader, &issuer.tenant, name)?.is_some();
    let identity = identity(reader, &issuer.tenant, name)?;
    Ok(identity.filter(|identity| exists || (issuer.config.create_devices && identity.generation == 0)))
}

fn denial(
    reader: &dyn Reader,
    issuer: &JwtIssuer,
    identity: &JwtIdentity,
    jwt: &VerifiedJwt,
    now: Millis,
) -> Result<Option<RejectionCause>, ReadError> {
    // The denied set keeps a revoked ID only as long as a connection can last.
    if is_revoked(reader, issuer, &jwt.basis.id)? {
        return Ok(Some(RejectionCause::Jwt(State::Revoked)));
    }
    let mut admissions = AdmissionEvaluator::new(reader)?;
    let principal = admissions.jwt_principal(identity, Some(jwt))?;
    Ok(match admissions.view().verdict(&principal, now) {
        AdmissionVerdict::Allow | AdmissionVerdict::Deny(RejectionCause::CertificateRequired) => {
            // The denied set lacks an identity that was denied while the tenant had no issuer.
            identity.status.state.is_denied().then_some(RejectionCause::Jwt(identity.status.state))
        }
        AdmissionVerdict::Deny(cause) => Some(cause),
    })
}
