//! The services that REST and the console need besides the operations of the gRPC API.

use async_trait::async_trait;
use revoq_credentials::{
    AdmissionVerdict, Device, DeviceCredential, DeviceName, Event, Fingerprint, Millis, Revision, TenantName,
    Verifier,
};
use revoq_proto::v1;
use zeroize::Zeroizing;

use crate::caller::AuthenticatedCaller;
use crate::device_queries::DeviceQueries;
use crate::error::ApiError;
use crate::operator_queries::OperatorQueries;
use crate::sso::SsoBackend;

/// A browser that is signed in as an administrator.
pub struct BrowserSession {
    /// The administrator.
    pub caller: AuthenticatedCaller,
    /// The fingerprint of the link or cookie.
    pub fingerprint: Fingerprint,
    /// When the session was last used; `None` for a link.
    pub used: Option<Millis>,
}

/// The result of verifying the hash chain of the newest audit entries.
pub enum AuditVerification {
    /// No entry was modified, removed or reordered.
    Intact {
        /// The number of entries verified.
        entries: u64,
        /// The number of the last entry.
        last: u64,
        /// Its hash.
        hash: [u8; 32],
    },
    /// The description of the first fault.
    Broken(String),
}

/// A part of a limited resource, which is released when this is dropped.
pub type HeldSlot = Box<dyn Send + Sync>;

/// Authentication by secret, and the queries of the console. Methods with a caller authorize it.
#[async_trait]
pub trait WebBackend: DeviceQueries + OperatorQueries + SsoBackend + Send + Sync + 'static {
    /// Authenticates an API client by its token.
    async fn authenticate_token(&self, token: &str) -> Result<AuthenticatedCaller, ApiError>;

    /// Authenticates a browser by its cookie.
    async fn authenticate_browser(&self, cookie: &str) -> Result<BrowserSession, ApiError>;

    /// Exchanges an unused sign-in link for a cookie.
    async fn redeem_sign_in(&self, link: &str) -> Result<Zeroizing<String>, ApiError>;

    /// Signs a browser out.
    async fn sign_out(&self, browser: &BrowserSession) -> Result<(), ApiError>;

    /// Records activity in a browser, so that it stays signed in.
    fn record_activity(&self, browser: &BrowserSession);

    /// Counts a call. `route` must come from the router, so that callers cannot create time series.
    fn count_call(&self, route: &str);

    /// Admits a live fragment of a console page, unless the caller's share of them is used up.
    fn admit_live_fragment(&self, caller: &AuthenticatedCaller) -> Option<HeldSlot>;

    /// Waits until the caller may upload a large file.
    async fn admit_upload(&self, caller: &AuthenticatedCaller) -> HeldSlot;

    /// Returns cluster time.
    fn now(&self) -> Millis;

    /// Whether the operation was not run because an earlier request had the same idempotency key.
    fn is_repeated(&self) -> bool;

    /// Hashes the password of a username, or returns its stored verifier if that is equivalent. Without a password,
    /// also returns a generated one.
    async fn new_verifier(
        &self,
        caller: &AuthenticatedCaller,
        name: &v1::PasswordName,
        password: Option<String>,
        iterations: u32,
    ) -> Result<(Verifier, Option<String>), ApiError>;

    /// Returns the audit entries whose actor, action, subject or detail contains `text`, newest first. Unless `before`
    /// is 0, only entries with a lower number are returned.
    async fn latest_audit(
        &self,
        caller: &AuthenticatedCaller,
        before: u64,
        rows: usize,
        text: &str,
    ) -> Result<v1::ListAuditResponse, ApiError>;

    /// Returns the audit entries of the command at `revision`.
    async fn audit_at(
        &self,
        caller: &AuthenticatedCaller,
        revision: Revision,
    ) -> Result<Vec<v1::AuditEntry>, ApiError>;

    /// Returns the tenant in which the command at `revision` has requested a suspension, if it has.
    async fn suspended_at(
        &self,
        caller: &AuthenticatedCaller,
        revision: Revision,
    ) -> Result<Option<TenantName>, ApiError>;

    /// Verifies at most `limit` of the newest audit entries.
    async fn verify_audit(
        &self,
        caller: &AuthenticatedCaller,
        limit: u64,
    ) -> Result<AuditVerification, ApiError>;

    /// Returns up to `limit` devices whose names contain `text` in any case, or only the device of that name if no
    /// other name starts with it.
    async fn find_devices(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        text: &str,
        limit: usize,
    ) -> Result<Vec<Device>, ApiError>;

    /// Returns whether each credential of a device would be accepted.
    async fn device_verdicts(
        &self,
        caller: &AuthenticatedCaller,
        tenant: TenantName,
        name: DeviceName,
    ) -> Result<Vec<(DeviceCredential, AdmissionVerdict)>, ApiError>;

    /// Returns up to `limit` changes whose fence is not stored yet, newest first.
    fn running_fences(&self, caller: &AuthenticatedCaller, limit: usize) -> Result<Vec<Event>, ApiError>;
}
