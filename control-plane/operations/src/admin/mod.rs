//! Administrative operations. Each parses its request, authorizes the caller, and then reads or changes the state.
//!
//! Operations enforce permissions and limits and write the audit log, so
//! transports make no decisions. Reads are linearizable unless documented otherwise, and lists include the
//! revision at which they were read.

mod audit;
mod authorities;
mod bridges;
mod cancellation;
pub(crate) mod certificates;
mod change_rate;
mod cluster;
mod commit_marker;
mod configuration;
mod diagnostics;
mod dispatch;
mod idempotency;
mod logins;
mod messages;
mod outbound_queues;
mod pages;
mod pipeline;
mod policies;
mod recovery;
mod request;
mod revocation;
mod sessions;
mod tenants;
mod token_mask;
mod web;
mod webhooks;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_consensus::StateReader;
use revoq_credentials::records::AuditTarget;
use revoq_credentials::settings::format_duration;
use revoq_credentials::{Millis, Outcome, Refusal, Revision, TenantName};
use revoq_pki::Keyring;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::archiver::Archiver;
use revoq_replica::brokers::BrokerNodes;
use revoq_replica::cluster::Cluster;
use revoq_replica::crl_sources::CrlLoader;
use revoq_replica::diagnostics::trace::TraceSlots;
use revoq_replica::expiry::ExpiryMonitor;
use revoq_replica::fence::Fencing;
use revoq_replica::jwks::JwksFetcher;
use revoq_replica::kept_responses::KeptResponses;
use revoq_replica::locks::KeyedLocks;
use revoq_replica::message_log::MessageLogHost;
use revoq_replica::plane::ControlPlane;
use revoq_replica::request_threads::RequestThreads;
use revoq_replica::signer::AuthoritySigner;
use revoq_replica::state::CredentialState;
use revoq_rows::Reader;
use revoq_state::{Command, Operation};
use tokio_util::sync::CancellationToken;

use crate::access::{AccessControl, AuthorizationProof};
use crate::publication::StatusPublisher;
pub(crate) use certificates::serials::RequestedSelector;
pub(crate) use logins::tokens::fingerprint as token_fingerprint;
pub(crate) use pages::PageRequest;
pub(crate) use pipeline::Rehearsal;
pub(crate) use policies::client_request::PolicyTestRequest;
use request::RequestContext;
pub(crate) use revocation::effective_state::WithInheritedDenial;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const YEAR_MS: u64 = 365 * DAY_MS;
/// The maximum lifetime that can be requested.
const TTL_MAX_MS: u64 = 100 * YEAR_MS;

/// The entry point for all operations: the replica's services, in the context of one request.
#[derive(Clone)]
pub struct AdminOperations {
    services: Arc<Services>,
    request: RequestContext,
}

/// The replica's services and caches, shared by all requests.
pub struct Services {
    pub(crate) state: Arc<CredentialState>,
    pub(crate) fencing: Arc<Fencing>,
    pub(crate) cluster: Arc<Cluster>,
    brokers: Arc<BrokerNodes>,
    traces: Arc<TraceSlots>,
    web_slots: Arc<web::WebSlots>,
    threads: Arc<RequestThreads>,
    /// See [`policies::turn`].
    policy_turns: Arc<KeyedLocks<TenantName>>,
    publish_audit: Arc<messages::PublishAudit>,
    token_patterns: Arc<token_mask::KnownPatterns>,
    archiver: Arc<Archiver>,
    pub(crate) crls: CrlLoader,
    pub(crate) jwks: JwksFetcher,
    pub(crate) messages: Arc<MessageLogHost>,
    expiry: Arc<ExpiryMonitor>,
    /// Cancelling this restarts the replica for a forced recovery.
    ended: CancellationToken,
    pub(crate) access: Arc<AccessControl>,
    pub(crate) signer: Arc<AuthoritySigner>,
    publisher: Arc<StatusPublisher>,
    verified_signatures: certificates::bulk::import::VerifiedSignatures,
    pub(crate) key_encryption_key: Arc<Keyring>,
    /// The replicas' secret, from which the key of a backup is derived.
    secret: Option<Secret>,
    /// The address of this replica's console, once it is being served.
    console: Arc<OnceLock<String>>,
    /// Limits the sign-ins that wait for the identity provider.
    sso_exchanges: Arc<logins::sso::SsoExchanges>,
    responses: Arc<KeptResponses>,
}

impl std::ops::Deref for AdminOperations {
    type Target = Services;

    fn deref(&self) -> &Services {
        &self.services
    }
}

impl AdminOperations {
    pub fn new(
        plane: &ControlPlane,
        access: Arc<AccessControl>,
        key_encryption_key: Arc<Keyring>,
        secret: Option<Secret>,
        console: Arc<OnceLock<String>>,
    ) -> AdminOperations {
        let services = Services {
            state: plane.state.clone(),
            fencing: plane.fencing.clone(),
            cluster: plane.cluster.clone(),
            brokers: plane.brokers.clone(),
            traces: Arc::default(),
            web_slots: Arc::default(),
            threads: Arc::default(),
            policy_turns: Arc::default(),
            publish_audit: Arc::default(),
            token_patterns: Arc::default(),
            archiver: plane.archiver.clone(),
            crls: plane.crls.clone(),
            jwks: plane.jwks.clone(),
            messages: plane.messages.clone(),
            expiry: plane.expiry.clone(),
            ended: plane.ended.clone(),
            publisher: StatusPublisher::start(plane),
            verified_signatures: Default::default(),
            access,
            signer: plane.cluster.signer.clone(),
            key_encryption_key,
            secret,
            console,
            sso_exchanges: Arc::default(),
            responses: plane.responses.clone(),
        };
        AdminOperations { services: Arc::new(services), request: RequestContext::default() }
    }

    pub(crate) fn now(&self) -> Millis {
        self.state.clock.now()
    }

    /// Proposes a change on behalf of the caller. The main change of an idempotent request uses
    /// [`change_idempotently`](AdminOperations::change_idempotently) instead.
    pub(crate) async fn change(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<Outcome, Error> {
        self.propose(permit, self.command(permit, operation)).await.map(|(_, outcome)| outcome)
    }

    /// Builds the caller's command for an operation.
    fn command(&self, permit: AuthorizationProof<'_>, operation: Operation) -> Command {
        // These accompany a change, and configure nothing.
        let is_incidental =
            matches!(operation, Operation::RotateTicketKeys { .. } | Operation::RecordRefusal { .. });
        let run = self.request.run.filter(|_| !is_incidental);
        Command { run, ..Command::new(permit.caller().to_string(), self.state.clock.stamp(), operation) }
    }

    /// Proposes a command, and returns the revision at which it was applied with its outcome.
    #[boxed]
    async fn propose<'a>(
        &'a self,
        permit: AuthorizationProof<'a>,
        command: Command,
    ) -> Result<(Revision, Outcome), Error> {
        if permit.caller().bound_to().is_some()
            || matches!(permit.caller(), AuthenticatedCaller::Person { .. })
        {
            // The caller was authenticated against this replica's state, which may not have its tenant's
            // suspension or the end of its session yet.
            self.read(permit).await?;
        }
        let is_change = !matches!(command.operation, Operation::RecordRefusal { .. });
        let (revision, done) = self.propose_metered(permit, command).await?;
        if is_change && done.is_ok() {
            self.request.committed.set();
        }
        if let Err(Refusal::Limit { name, .. }) = &done {
            self.state.counts.state_limit(name);
        }
        match (done, permit.tenant()) {
            (Err(refusal @ Refusal::Exists { .. }), Some(scope)) => {
                Err(tenants::conflicts::redact_refusal(&self.read(permit).await?, scope, refusal)?.into())
            }
            (done, _) => Ok((revision, done?)),
        }
    }

    /// Audits an action that does not change the credential state, and so has no command of its own. Call
    /// this first, so that an action that cannot be audited is not performed.
    async fn audit(
        &self,
        permit: AuthorizationProof<'_>,
        action: &str,
        subject: String,
        tenant: Option<&TenantName>,
        detail: String,
    ) -> Result<(), Error> {
        let action = action.to_owned();
        let code = "ok".to_owned();
        let target = Some(AuditTarget::tenant(tenant));
        self.change(permit, Operation::RecordRefusal { action, subject, code, detail, target })
            .await
            .map(|_| ())
    }

    /// Returns the result that an operation would have in the state of `reader`.
    pub(crate) fn outcome_in(
        &self,
        reader: &StateReader,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<Result<Outcome, Refusal>, Error> {
        let command = Command::new(permit.caller().to_string(), self.state.clock.stamp(), operation);
        Ok(revoq_state::apply(reader, Revision(reader.applied() + 1), &command)?.result)
    }

    /// Performs a linearizable read for an authorized caller.
    pub(crate) async fn read(&self, permit: AuthorizationProof<'_>) -> Result<StateReader, Error> {
        let reader = self.state.read().await?;
        self.access.check_not_withdrawn(&reader, permit.caller())?;
        Ok(reader)
    }

    /// Returns a revision whose fence covers every change so far.
    async fn covering_revision(&self, permit: AuthorizationProof<'_>) -> Result<Revision, Error> {
        Ok(Revision(self.read(permit).await?.applied()))
    }

    /// Authorizes an action on the contents of a tenant, and performs a linearizable read.
    async fn read_in(&self, action: AdminAction, tenant: &TenantName) -> Result<StateReader, Error> {
        self.read(self.permit_in(action, tenant)?).await
    }

    /// Like [`read_in`](AdminOperations::read_in), but fails if the tenant does not exist.
    async fn read_existing_tenant(
        &self,
        action: AdminAction,
        tenant: &TenantName,
    ) -> Result<StateReader, Error> {
        let reader = self.read_in(action, tenant).await?;
        ensure_tenant_exists(&reader, tenant)?;
        Ok(reader)
    }
}

/// Validates a lifetime in milliseconds. 0 selects `default`.
fn ttl(ms: u64, default: u64, most: u64) -> Result<u64, Error> {
    match ms {
        0 => Ok(default),
        1_000.. if ms <= most => Ok(ms),
        _ => {
            let [requested, most] = [ms, most].map(|ms| format_duration(Duration::from_millis(ms)));
            Err(Error::invalid("ttl", requested, format!("use 1s to {most}, or omit it")))
        }
    }
}

/// Checks that a subject common name is within the X.520 length limit and has no control characters.
fn common_name(text: &str) -> Result<&str, Error> {
    let length = text.chars().count();
    if length > revoq_pki::signer::SUBJECT_CHARACTERS_MAX || text.chars().any(char::is_control) {
        return Err(Error::invalid(
            "common_name",
            text,
            "use at most 64 characters and no control characters",
        ));
    }
    Ok(text)
}

/// Fails if the tenant does not exist, because an empty list would be misleading.
fn ensure_tenant_exists(reader: &dyn Reader, tenant: &TenantName) -> Result<(), Error> {
    match revoq_state::query::tenant(reader, tenant)? {
        Some(_) => Ok(()),
        None => Err(Error::NotFound { what: "tenant".into(), value: tenant.to_string() }),
    }
}

fn random_id() -> Result<u64, Error> {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Error::Randomness)?;
    Ok(u64::from_le_bytes(bytes))
}

fn changed(Outcome { revision, .. }: Outcome) -> v1::ChangeResponse {
    v1::ChangeResponse { revision: revision.0, warnings: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_and_common_names_are_bounded() {
        assert_eq!(ttl(0, 7, 9_000).ok(), Some(7));
        assert_eq!(ttl(9_000, 7, 9_000).ok(), Some(9_000));
        for (wrong, shown) in
            [(1, "1ms"), (999, "999ms"), (60_000, "1m"), (u64::MAX, "18446744073709551615ms")]
        {
            let error = ttl(wrong, 7, 9_000).expect_err("out of bounds").to_string();
            assert_eq!(error, format!("ttl `{shown}` is not valid: use 1s to 9s, or omit it"));
        }
        common_name(&"x".repeat(64)).expect("fits");
        common_name(&"x".repeat(65)).expect_err("too long");
        common_name("a\nb").expect_err("a control character");
    }
}
