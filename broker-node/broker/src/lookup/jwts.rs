//! Cached verifications of JWTs by the control plane.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use revoq_credentials::login::jwt::{JwtBasis, VerifiedJwt};
use revoq_credentials::{Cause, DeviceName, Fingerprint, Millis, TenantName, View};
use revoq_overload::Share;
use revoq_proto::v1;
use revoq_proto::v1::jwt_login_client::JwtLoginClient;
use revoq_proto::v1::jwt_login_response::Missing;
use tokio::time::timeout;

use super::calls::{CALL_TIMEOUT, call};
use super::{CACHE_TTL_MS, CredentialLookupClient, Found, LookupError};
use crate::history::Explanation;

/// The maximum number of JWTs that wait for their issuer's keys to be fetched. Further ones are rejected with
/// 0x89.
///
/// They have their own permits, so that a slow issuer delays no other lookup.
pub(super) const KEY_REFRESHES_MAX: usize = 64; // limit: lookups

/// The result of verifying a JWT.
#[derive(Debug)]
pub(crate) enum JwtLookupResult {
    /// Accepted by a replica. The view may still deny it.
    Accepted(VerifiedJwt),
    Rejected {
        why: Explanation,
        /// The device that the JWT names, if its signature is valid.
        device: Option<DeviceName>,
        missing: Missing,
    },
}

/// A result, and the number of events before its lookup began.
pub(super) type CachedJwt = (Arc<JwtLookupResult>, u64);

impl JwtLookupResult {
    /// The result for a password that no issuer can have signed.
    pub(crate) fn unrecognized(why: String) -> JwtLookupResult {
        let why = Explanation::new(Cause::InvalidCredential, why);
        JwtLookupResult::Rejected { why, device: None, missing: Missing::Issuer }
    }

    /// Whether events have left an acceptance intact. Otherwise another key, audience or identity may
    /// accept the JWT.
    fn is_intact(&self, view: &View) -> bool {
        let JwtLookupResult::Accepted(jwt) = self else { return false };
        jwt.basis
            .fingerprints()
            .iter()
            .chain([&jwt.identity])
            .all(|fingerprint| view.denied(fingerprint).is_none())
    }
}

impl CredentialLookupClient {
    /// Requests the verification of a JWT from the control plane. `now` is boot time.
    pub(crate) async fn find_jwt(
        &self,
        tenant: &TenantName,
        jwt: &[u8],
        view: Arc<View>,
        now: u64,
    ) -> Result<Arc<JwtLookupResult>, LookupError> {
        let key = Fingerprint::of(&[tenant.as_str().as_bytes(), b"/", &Fingerprint::of(jwt).0].concat());
        let generation = self.jwts.generation(&key);
        let changes = self.changes.load(Ordering::SeqCst);
        if let Some((found, cached_at)) = self.jwts.find(&key, now)
            && (cached_at == changes || found.is_intact(&view))
        {
            return Ok(found);
        }
        drop(view);
        let jwt = Bytes::copy_from_slice(jwt);
        let request = v1::JwtLoginRequest { tenant: tenant.to_string(), jwt, refreshes_keys: false };
        let mut found = self
            .jwt_logins
            .request(request.clone(), Share::of(tenant), |found| decode(tenant, found))
            .await?;
        if matches!(found, JwtLookupResult::Rejected { missing: Missing::Key, .. }) {
            found =
                self.refresh_keys(request).await?.and_then(|found| decode(tenant, found)).unwrap_or(found);
        }
        let found = Arc::new(found);
        let cached = (found.clone(), changes);
        match *found {
            JwtLookupResult::Accepted(_) => {
                self.jwts.insert(
                    key,
                    Share::of(tenant),
                    cached,
                    now.saturating_add(CACHE_TTL_MS),
                    generation,
                );
            }
            JwtLookupResult::Rejected { .. } => {
                self.jwts.insert_negative(key, Share::of(tenant), cached, now, generation);
            }
        }
        Ok(found)
    }

    /// Verifies a JWT after its issuer's keys were fetched. Returns `None` if that fails or takes too long.
    async fn refresh_keys(&self, request: v1::JwtLoginRequest) -> Result<Option<Found>, LookupError> {
        let turn = self.key_refreshes.acquire(Share::of(&request.tenant), 1);
        let Ok(permit) = timeout(CALL_TIMEOUT, turn).await else {
            self.refused.inc();
            return Err(LookupError::Busy);
        };
        let channel = self.channel.clone();
        // The call has its own task, so that a client that leaves resets no stream.
        let verifying = tokio::spawn(async move {
            let _permit = permit;
            let request = &v1::JwtLoginRequest { refreshes_keys: true, ..request };
            call(
                &channel,
                |replica| async move { JwtLoginClient::new(replica).verify(request.clone()).await },
            )
            .await
        });
        Ok(verifying.await.ok().and_then(Result::ok).map(|response| Found::Jwt(response.into_inner())))
    }
}

/// Returns `None` if the response is malformed.
fn decode(tenant: &TenantName, found: Found) -> Option<JwtLookupResult> {
    let Found::Jwt(response) = found else { return None };
    let missing = response.missing();
    let device = response.device.parse().ok();
    let Some(accepted) = response.accepted else {
        let cause = response.typed_cause?;
        return Some(JwtLookupResult::Rejected {
            why: Explanation::from_replica(&cause, response.refusal),
            device,
            missing,
        });
    };
    let fingerprint = |bytes: &[u8]| bytes.try_into().ok().map(Fingerprint);
    let basis = JwtBasis {
        issuer: accepted.issuer.parse().ok()?,
        id: accepted.id,
        issuer_fingerprint: fingerprint(&accepted.issuer_fingerprint)?,
        id_fingerprint: fingerprint(&accepted.id_fingerprint)?,
        key_fingerprint: fingerprint(&accepted.key_fingerprint)?,
        rule_fingerprint: fingerprint(&accepted.rule_fingerprint)?,
    };
    Some(JwtLookupResult::Accepted(VerifiedJwt {
        tenant: tenant.clone(),
        device: device?,
        identity: fingerprint(&accepted.identity_fingerprint)?,
        not_after: Millis(accepted.not_after_ms),
        basis: Arc::new(basis),
        is_first_use: false,
    }))
}
