//! The services that only REST and the console use.

mod approvals;
mod device_queries;
mod operator_queries;
mod totals;

use async_trait::async_trait;
use revoq_api::{
    AdminAction, ApiError, AuditVerification, AuthenticatedCaller, BrowserSession, HeldSlot, UPLOADS_MAX,
    WebBackend,
};
use revoq_credentials::{
    AdmissionVerdict, Device, DeviceCredential, DeviceName, Event, Millis, Revision, TenantName, Verifier,
};
use revoq_proto::v1;
use revoq_replica::counts::LimitKind;
use revoq_replica::fence::stored;
use revoq_replica::slots::SharedSlots;
use zeroize::Zeroizing;

use super::AdminOperations;
use super::idempotency::RequestKey;
use super::logins::passwords::new_verifier;
use crate::access::AccessTarget;

/// The maximum number of page fragments that one replica updates live.
const LIVE_STREAMS_MAX: usize = 256; // limit: console

/// The pools of the web server.
pub(super) struct WebSlots {
    live_fragments: SharedSlots,
    uploads: SharedSlots,
}

impl Default for WebSlots {
    fn default() -> WebSlots {
        WebSlots {
            live_fragments: SharedSlots::beside_cluster(LIVE_STREAMS_MAX),
            uploads: SharedSlots::beside_cluster(UPLOADS_MAX),
        }
    }
}

#[async_trait]
impl WebBackend for AdminOperations {
    async fn authenticate_token(&self, token: &str) -> Result<AuthenticatedCaller, ApiError> {
        Ok(self.access.by_token(token).await?)
    }

    async fn authenticate_browser(&self, cookie: &str) -> Result<BrowserSession, ApiError> {
        Ok(self.access.by_browser(cookie, false).await?)
    }

    async fn redeem_sign_in(&self, link: &str) -> Result<Zeroizing<String>, ApiError> {
        let offered = self.access.by_browser(link, true).await?;
        Ok(self.redeem_link(&offered).await?)
    }

    async fn sign_out(&self, browser: &BrowserSession) -> Result<(), ApiError> {
        Ok(self.end_sign_in(browser).await?)
    }

    fn record_activity(&self, browser: &BrowserSession) {
        self.access.record_activity(browser);
    }

    fn count_call(&self, route: &str) {
        self.access.metrics.call(route);
    }

    fn admit_live_fragment(&self, caller: &AuthenticatedCaller) -> Option<HeldSlot> {
        let slot = self.web_slots.live_fragments.try_acquire(caller.bound_to().cloned(), 1);
        self.state.counts.limit(LimitKind::Pages, usize::from(slot.is_none()));
        Some(Box::new(slot?))
    }

    async fn admit_upload(&self, caller: &AuthenticatedCaller) -> HeldSlot {
        Box::new(self.web_slots.uploads.acquire(caller.bound_to().cloned(), 1).await)
    }

    fn now(&self) -> Millis {
        self.state.clock.now()
    }

    fn is_repeated(&self) -> bool {
        self.request.key.as_ref().is_some_and(RequestKey::is_repeated)
    }

    async fn new_verifier(
        &self,
        caller: &AuthenticatedCaller,
        name: &v1::PasswordName,
        password: Option<String>,
        iterations: u32,
    ) -> Result<(Verifier, Option<String>), ApiError> {
        let stored = self.acting_for(caller).stored_password(AdminAction::SetPassword, name).await?;
        Ok(new_verifier(password, iterations, stored.map(|stored| stored.verifier)).await?)
    }

    async fn latest_audit(
        &self,
        caller: &AuthenticatedCaller,
        before: u64,
        rows: usize,
        text: &str,
    ) -> Result<v1::ListAuditResponse, ApiError> {
        Ok(self.acting_for(caller).latest_audit(before, rows, text).await?)
    }

    async fn audit_at(
        &self,
        caller: &AuthenticatedCaller,
        revision: Revision,
    ) -> Result<Vec<v1::AuditEntry>, ApiError> {
        Ok(self.acting_for(caller).audit_at(revision).await?.iter().map(Into::into).collect())
    }

    async fn suspended_at(
        &self,
        caller: &AuthenticatedCaller,
        revision: Revision,
    ) -> Result<Option<TenantName>, ApiError> {
        let entries = self.acting_for(caller).audit_at(revision).await?;
        // A batch of devices that were all suspended already is still part of its change.
        let suspension =
            entries.iter().find(|of| of.action == "suspend" && matches!(&*of.outcome, "ok" | "unchanged"));
        Ok(suspension.and_then(|entry| revoq_state::query::audit_target(entry).tenant))
    }

    async fn verify_audit(
        &self,
        caller: &AuthenticatedCaller,
        limit: u64,
    ) -> Result<AuditVerification, ApiError> {
        Ok(self.acting_for(caller).verify_audit(limit).await?)
    }

    async fn find_devices(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        text: &str,
        limit: usize,
    ) -> Result<Vec<Device>, ApiError> {
        Ok(self.acting_for(caller).find_devices(tenant, text, limit).await?)
    }

    async fn device_verdicts(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        name: DeviceName,
    ) -> Result<Vec<(DeviceCredential, AdmissionVerdict)>, ApiError> {
        Ok(self.acting_for(caller).device_verdicts(tenant, name).await?)
    }

    fn running_fences(&self, caller: &AuthenticatedCaller, limit: usize) -> Result<Vec<Event>, ApiError> {
        self.access.permit_on(caller, AdminAction::WatchEvents, AccessTarget::Cluster)?;
        Ok(stored::running(&self.state, limit)?)
    }
}
