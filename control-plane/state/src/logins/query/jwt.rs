//! Reads JWT issuers, identities and revocations, and evaluates a JWT against them.

use std::sync::Arc;

use revoq_credentials::ids::PageToken;
use revoq_credentials::login::jwt::{InvalidJwt, JwtIdentity, JwtIssuer, UnverifiedJwt, VerifiedJwt};
use revoq_credentials::names::shorten;
use revoq_credentials::{
    AdmissionVerdict, DeviceName, Fingerprint, JwtIssuerName, Millis, RejectionCause, State, TenantName,
};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::keys;
use crate::limits::{JWT_CONNECTION_MS_MAX, JWT_REVOKED_BYTES_MAX};
use crate::logins::{FilterEntry, JwtKeyHistory, RevokedJwt};
use crate::query::{AdmissionEvaluator, Page, device, page, row, rows};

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
    /// The JWT predates the deletion of its device, or of that device's credentials.
    #[error("the JWTs of device {0} were deleted: a new JWT needs an `iat` after {1}")]
    Deleted(DeviceName, Millis),
    /// The verdict on the JWT of this device.
    #[error("{1}")]
    Denied(DeviceName, RejectionCause),
}

/// Looks up an issuer.
pub fn issuer(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &JwtIssuerName,
) -> Result<Option<JwtIssuer>, ReadError> {
    row(reader, &keys::jwt_issuer(tenant, name.as_str()))
}

/// The issuers of a tenant, by name. Their number is limited.
pub fn issuers(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<JwtIssuer>, ReadError> {
    rows(reader, keys::jwt_rows(keys::JWT_ISSUERS, tenant), usize::MAX)
}

/// The issuers of all tenants.
pub fn all_issuers(reader: &dyn Reader) -> Result<Vec<JwtIssuer>, ReadError> {
    rows(reader, keys::table(keys::JWT_ISSUERS), usize::MAX)
}

/// The keys that a tenant has trusted for a value of `iss`.
pub fn key_history(reader: &dyn Reader, tenant: &TenantName, iss: &str) -> Result<JwtKeyHistory, ReadError> {
    Ok(row(reader, &keys::jwt_key_history(tenant, iss))?.unwrap_or_default())
}

/// Whether further revocations of a tenant are omitted from [`revoked`]. They are enforced all the same.
pub fn is_revocation_list_full(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(row::<u64>(reader, &keys::jwt_rows(keys::REVOKED_JWT_BYTES, tenant))? >= Some(JWT_REVOKED_BYTES_MAX))
}

fn is_revoked(reader: &dyn Reader, issuer: &JwtIssuer, id: &str) -> Result<bool, ReadError> {
    let entry = FilterEntry(issuer.id_fingerprint(id));
    let block = reader.get(&keys::revoked_jwt_block(&issuer.tenant, entry.block()))?;
    Ok(block.is_some_and(|block| entry.is_in(&block))
        || reader.get(&keys::revoked_jwt(issuer, id))?.is_some())
}

/// A deleted tenant whose rows are not all removed yet.
pub(crate) fn next_removal(reader: &dyn Reader) -> Result<Option<TenantName>, ReadError> {
    Ok(rows(reader, keys::table(keys::JWT_REMOVALS), 1)?.pop())
}

/// The listed revocations of an issuer, in no particular order.
pub fn revoked(
    reader: &dyn Reader,
    issuer: &JwtIssuer,
    size: usize,
    after: Option<&PageToken>,
) -> Result<Page<RevokedJwt>, ReadError> {
    page::list(reader, keys::revoked_jwts(issuer), size, after, |key, bytes| decode_row(key, bytes).map(Some))
}

/// The JWT identity of a device, if it counts among the device's credentials: the tenant has an issuer, or it
/// had one and the identity is stored.
pub fn identity(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Option<JwtIdentity>, ReadError> {
    if reader.get(&keys::jwt_rows(keys::JWT_ISSUERS_CREATED, tenant))?.is_none() {
        return Ok(None);
    }
    if let Some(stored) = row(reader, &keys::jwt_identity(tenant, device))? {
        return Ok(Some(stored));
    }
    let has_issuer = !reader.scan_prefix(keys::jwt_rows(keys::JWT_ISSUERS, tenant), 1)?.is_empty();
    Ok(has_issuer.then(|| JwtIdentity::unused(tenant, device)))
}

/// The stored JWT identity with this fingerprint.
pub fn identity_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<JwtIdentity>, ReadError> {
    match row::<(TenantName, DeviceName)>(reader, &keys::jwt_fingerprint(fingerprint))? {
        Some((tenant, device)) => row(reader, &keys::jwt_identity(&tenant, &device)),
        None => Ok(None),
    }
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
    Ok(match denial(reader, &issuer, &identity, &jwt, now)? {
        Some(cause) => Err(JwtRejection::Denied(jwt.device, cause)),
        None => Ok(jwt),
    })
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
