//! Authorization, and the authentication of callers that have no certificate.

pub(crate) mod change_rates;
mod permission;
mod refusals;
mod scope;
mod secrets;

use std::sync::Arc;

use revoq_api::AuthenticatedCaller;
use revoq_credentials::settings::table::QUOTA_CHANGE_RATE;
use revoq_pki::{AcceptedSecrets, Keyring};
use revoq_replica::Error;
use revoq_replica::cluster::Cluster;
use revoq_replica::plane::ControlPlane;
use revoq_replica::state::CredentialState;
use revoq_rows::Reader;
use revoq_state::query;

use crate::metrics::OperationMetrics;
use change_rates::{ChangeQuota, ChangeRates};
pub(crate) use permission::AuthorizationProof;
use refusals::RejectionAuditor;
pub(crate) use scope::AccessTarget;
pub use scope::check_tenant_active;
pub(crate) use secrets::{api_token_fingerprint, browser_fingerprint};

/// Authorizes each operation, and audits refusals.
pub struct AccessControl {
    state: Arc<CredentialState>,
    cluster: Arc<Cluster>,
    pub(crate) metrics: OperationMetrics,
    refusals: RejectionAuditor,
    pub(crate) change_rates: ChangeRates,
    /// The key for computing the fingerprints of secrets.
    key: Arc<Keyring>,
}

impl AccessControl {
    /// The remedy for an administrator whose certificate or API token is rejected.
    pub const REPLACEMENT_ADVICE: &str =
        "ask another administrator for a new one (`revoqctl administrator issue` or `reissue`)";

    pub fn new(plane: &ControlPlane, metrics: OperationMetrics, key: Arc<Keyring>) -> AccessControl {
        let state = plane.state.clone();
        let cluster = plane.cluster.clone();
        AccessControl {
            state,
            cluster,
            metrics,
            refusals: RejectionAuditor::default(),
            change_rates: ChangeRates::default(),
            key,
        }
    }

    /// Checks that an administrator is still authorized to read a stream that it opened.
    pub(crate) fn recheck(&self, caller: &AuthenticatedCaller) -> Result<(), Error> {
        let reader = self.state.stale_read()?;
        self.check_not_withdrawn(&reader, caller)?;
        let AuthenticatedCaller::Administrator { name, fingerprint, .. } = caller else { return Ok(()) };
        match query::administrator_by_fingerprint(&reader, fingerprint)? {
            Some(row) if row.not_after >= self.state.clock.now() => Ok(()),
            _ => Err(Error::Unauthenticated(format!(
                "the certificate or API token of \"{name}\" has expired or was removed; {}",
                AccessControl::REPLACEMENT_ADVICE
            ))),
        }
    }

    /// Rejects a caller whose tenant is denied, or whose single sign-on has ended.
    pub(crate) fn check_not_withdrawn(
        &self,
        reader: &dyn Reader,
        caller: &AuthenticatedCaller,
    ) -> Result<(), Error> {
        if let AuthenticatedCaller::Person { session, .. } = caller
            && query::sso_session(reader, session, self.state.clock.now())?.is_none()
        {
            return Err(Error::Unauthenticated("you are signed out".to_owned()));
        }
        check_tenant_active(reader, caller)
    }

    /// Returns the `quota_change_rate` that applies to a caller. Only callers that are bound to a tenant have one.
    pub(crate) fn change_quota<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
    ) -> Result<Option<ChangeQuota<'a>>, Error> {
        let Some(tenant) = caller.bound_to() else { return Ok(None) };
        let per_minute = query::limit(&self.state.stale_read()?, &QUOTA_CHANGE_RATE, tenant)?;
        Ok(per_minute.map(|per_minute| ChangeQuota { tenant, per_minute, now: self.state.clock.tick() }))
    }

    /// Counts the audit entry of a rejected call against the caller's quota. Returns whether it may be written.
    fn may_audit_rejection(&self, caller: &AuthenticatedCaller) -> bool {
        let Ok(Some(quota)) = self.change_quota(caller) else { return true };
        if self.change_rates.is_exhausted(quota) {
            self.state.counts.state_limit("quota_change_rate");
            return false;
        }
        self.change_rates.charge(quota, 1);
        true
    }

    /// Counts a rejected call, and audits it if it has an `actor`.
    pub fn record_refusal(&self, actor: Option<String>, action: &str, code: &'static str, detail: &str) {
        self.metrics.refusal(code);
        if let Some(actor) = actor {
            self.refusals.record(&self.cluster, self.state.clock.tick(), actor, action, code, detail);
        }
    }
}

/// Rejects a caller that cannot prove knowledge of the shared secret. `sharers` names the nodes that share
/// the secret, for the error message.
pub fn check_proof(secrets: Option<&AcceptedSecrets>, proof: &[u8], sharers: &str) -> Result<(), Error> {
    if secrets.is_some_and(|secrets| secrets.iter().any(|secret| secret.is_proven_by(proof))) {
        return Ok(());
    }
    Err(Error::Forbidden(format!("the secret does not match that of the {sharers}")))
}
