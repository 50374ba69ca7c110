//! What an administrator can do: one layer under every way to ask for it, of which gRPC is one.
//!
//! Operations take and give types of the domain. The permission check, the limits and the audit are in here: whoever calls
//! an operation decides nothing. Reads are linearizable unless they say otherwise, and lists name the revision that they
//! are at.

mod administrators;
mod audit;
mod authorities;
mod backup;
mod certificates;
mod client_request;
mod clock;
mod cluster;
mod conflicts;
mod details;
mod devices;
mod discarded;
mod explain;
mod first_use;
mod kept;
mod links;
mod messages;
mod nodes;
mod once;
mod overlaps;
pub(crate) mod pages;
mod passwords;
mod policies;
mod precautions;
mod queues;
mod repeats;
mod resize;
mod restore;
mod retained;
mod rights;
mod seen;
mod serials;
mod sessions;
mod settings;
mod sign_ins;
mod tenants;
mod tokens;
mod topic_maps;
mod transitions;
mod warnings;

use std::sync::Arc;
use std::time::Duration;

use revoq_consensus::StateReader;
use revoq_credentials::settings::format_duration;
use revoq_credentials::{Applied, Command, Millis, Once, Operation, Outcome, Refusal, Revision, TenantName};
use revoq_rows::Reader;

use crate::access::{Access, Permit, check_tenant_active};
use crate::error::Error;
use crate::metrics::Metrics;
use crate::plane::Plane;
use crate::seal::KeyEncryptionKey;
use crate::signer::{ClusterAuthority, FileSigner};

pub(crate) use administrators::{NewAccess, NewAdministrator, access_fingerprint};
pub(crate) use authorities::{AddedAuthority, NewAuthority};
pub(crate) use backup::{Replay, Unfinished};
pub(crate) use certificates::{IssuedCertificate, WantedCertificate};
pub(crate) use client_request::ClientRequest;
pub(crate) use details::Details;
pub(crate) use first_use::RefusedNewcomer;
pub(crate) use kept::{KeptSession, NamedSession, Place, SoughtSessions};
pub(crate) use nodes::{NodeShare, Shares};
pub(crate) use pages::{Part, PartOf};
pub(crate) use passwords::new_verifier;
pub(crate) use policies::{ListedPolicy, PolicyChange};
pub(crate) use retained::{RetainedMessage, RetainedPage};
pub(crate) use rights::{Client, ClientStatement};
pub(crate) use seen::Seen;
pub(crate) use serials::Asked;
pub(crate) use sessions::SessionsOf;
pub(crate) use sign_ins::browser_fingerprint;
pub(crate) use tokens::fingerprint as token_fingerprint;
pub(crate) use topic_maps::ChangedTopicMap;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const YEAR_MS: u64 = 365 * DAY_MS;
/// The longest validity that can be asked for.
const TTL_MAX_MS: u64 = 100 * YEAR_MS;

/// All operations; clones share what they work with.
#[derive(Clone)]
pub(crate) struct Operations {
    pub(crate) plane: Arc<Plane>,
    access: Arc<Access>,
    signer: FileSigner,
    pub(crate) key_encryption_key: Arc<KeyEncryptionKey>,
    metrics: Arc<Metrics>,
    /// The request that they serve, where it may come again.
    once: Option<Once>,
}

/// Everything of a kind.
pub(crate) struct Listed<T> {
    pub(crate) items: Vec<T>,
    pub(crate) revision: Revision,
}

impl Operations {
    pub(crate) fn new(
        plane: Arc<Plane>,
        access: Arc<Access>,
        key_encryption_key: Arc<KeyEncryptionKey>,
        metrics: Arc<Metrics>,
    ) -> Operations {
        let signer = FileSigner::new(key_encryption_key.clone());
        Operations { plane, access, signer, key_encryption_key, metrics, once: None }
    }

    pub(crate) fn now(&self) -> Millis {
        self.plane.clock.now()
    }

    /// Proposes a change in the caller's name. What the caller asks for itself is [fulfilled](Operations::fulfil).
    pub(crate) async fn change(&self, permit: Permit<'_>, operation: Operation) -> Result<Outcome, Error> {
        Box::pin(self.propose(permit, operation, None)).await.map(|(_, outcome)| outcome)
    }

    /// Proposes a command, and returns the revision at which it was applied with its outcome. Callers box the future,
    /// which would otherwise nest too deeply for the compiler.
    async fn propose(
        &self,
        permit: Permit<'_>,
        operation: Operation,
        once: Option<Once>,
    ) -> Result<(Revision, Outcome), Error> {
        if permit.caller().bound_to().is_some() {
            // The caller was authenticated against this replica's state, which may not have its tenant's suspension yet.
            self.read(permit).await?;
        }
        let (revision, done) = self.plane.propose_once(&permit.caller().to_string(), operation, once).await?;
        if let Err(Refusal::Limit { name, .. }) = &done {
            self.metrics.counts.state_limit(name);
        }
        match (done, permit.tenant()) {
            (Err(refusal @ Refusal::Exists { .. }), Some(scope)) => {
                Err(conflicts::redact_refusal(&self.read(permit).await?, scope, refusal)?.into())
            }
            (done, _) => Ok((revision, done?)),
        }
    }

    /// Records something in the audit log that does not change the state of credentials, and so has no command of its own. Call
    /// this first: what cannot be audited is not done.
    async fn audit(
        &self,
        permit: Permit<'_>,
        action: &str,
        subject: String,
        detail: String,
    ) -> Result<(), Error> {
        let (action, code) = (action.to_owned(), "ok".to_owned());
        self.change(permit, Operation::RecordRefusal { action, subject, code, detail }).await.map(|_| ())
    }

    /// What a change would do now, and changes nothing: the same code, its writes dropped.
    pub(crate) fn rehearse(
        &self,
        reader: &StateReader,
        permit: Permit<'_>,
        operation: Operation,
    ) -> Result<Applied, Error> {
        let command = Command::new(permit.caller().to_string(), self.plane.clock.stamp(), operation);
        Ok(revoq_credentials::apply(reader, Revision(reader.applied() + 1), &command)?)
    }

    /// The state, for somebody who may see it.
    pub(crate) async fn read(&self, permit: Permit<'_>) -> Result<StateReader, Error> {
        let reader = self.plane.read().await?;
        check_tenant_active(&reader, permit.caller())?;
        Ok(reader)
    }

    /// The cluster authority, out of the replicated row.
    pub(crate) fn cluster_authority(&self, reader: &StateReader) -> Result<ClusterAuthority, Error> {
        let cluster = revoq_credentials::query::cluster(reader)?.ok_or_else(|| {
            Error::Unavailable("this replica has not caught up with the cluster yet".to_owned())
        })?;
        ClusterAuthority::open(self.signer.clone(), &cluster)
    }
}

/// A validity in ms; 0 is `default`.
fn ttl(ms: u64, default: u64, most: u64) -> Result<u64, Error> {
    match ms {
        0 => Ok(default),
        1_000.. if ms <= most => Ok(ms),
        _ => {
            let [asked, most] = [ms, most].map(|ms| format_duration(Duration::from_millis(ms)));
            Err(Error::invalid("ttl", asked, format!("from 1s to {most}, or leave it out")))
        }
    }
}

/// A subject common name: short enough for X.520, and printable.
fn common_name(text: &str) -> Result<&str, Error> {
    let length = text.chars().count();
    if length > crate::signer::SUBJECT_CHARACTERS_MAX || text.chars().any(char::is_control) {
        return Err(Error::invalid(
            "common_name",
            text,
            "at most 64 characters, none of them a control character",
        ));
    }
    Ok(text)
}

/// Refuses a tenant that does not exist: an empty list would say something else.
fn found_tenant(reader: &dyn Reader, tenant: &TenantName) -> Result<(), Error> {
    match revoq_credentials::query::tenant(reader, tenant)? {
        Some(_) => Ok(()),
        None => Err(Error::NotFound { what: "tenant", value: tenant.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validities_have_bounds() {
        assert_eq!(ttl(0, 7, 9_000).ok(), Some(7));
        assert_eq!(ttl(9_000, 7, 9_000).ok(), Some(9_000));
        for (wrong, shown) in
            [(1, "1ms"), (999, "999ms"), (60_000, "1m"), (u64::MAX, "18446744073709551615ms")]
        {
            let error = ttl(wrong, 7, 9_000).expect_err("out of bounds").to_string();
            assert_eq!(error, format!("ttl `{shown}` is not valid: from 1s to 9s, or leave it out"));
        }
        common_name(&"x".repeat(64)).expect("fits");
        common_name(&"x".repeat(65)).expect_err("too long");
        common_name("a\nb").expect_err("a control character");
    }
}
