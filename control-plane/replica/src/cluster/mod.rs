//! Changes to the cluster: proposals, features, membership, bootstrap and backups.

mod absent_brokers;
mod authority;
pub mod backup;
pub mod bootstrap;
pub(crate) mod crl_import;
pub mod disk_reserve;
pub mod features;
pub mod join;
pub mod keys;
pub mod maintenance;
pub mod membership;
pub(crate) mod mesh;
pub(crate) mod migration;
pub(crate) mod node_fencing;
pub mod recovery;
pub(crate) mod removal;
pub(crate) mod stored_fences;
mod supersession;
pub mod survey;
pub mod upgrade;
mod upkeep;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use async_recursion::async_recursion as boxed;
use revoq_consensus::Status;
use revoq_credentials::{Feature, Millis, Outcome, Refusal, Revision};
use revoq_pki::Keyring;
use revoq_proto::v1;
use revoq_state::{Command, Operation, query};

use crate::error::Error;
use crate::fence::Fencing;
use crate::locks::TenantLocks;
use crate::signer::AuthoritySigner;
use crate::state::CredentialState;
use crate::state::machine::decode_response;

pub use revoq_credentials::audit::CONTROL_PLANE_ACTOR as ACTOR;

/// The message log's Raft group, which a replica may not have opened yet.
#[tonic::async_trait]
pub trait HostedGroup: Send + Sync {
    fn status(&self) -> Option<Status>;

    /// Returns the group's progress, after a short wait for `index`.
    async fn progress(&self, index: u64) -> Option<v1::GroupProgress>;
}

/// Proposes commands, and queries the other replicas.
pub struct Cluster {
    pub state: Arc<CredentialState>,
    pub fencing: Arc<Fencing>,
    pub messages: Arc<dyn HostedGroup>,
    pub seal: Arc<Keyring>,
    pub signer: Arc<AuthoritySigner>,
    /// The shared secrets that this replica accepts.
    pub secrets: v1::SecretDigests,
    pub upgrade: upgrade::UpgradeGate,
    pub disks: disk_reserve::VoterDisks,
    /// Held for one page of certificates, so that linking does not fill the log ahead of other tenants' changes.
    pub(crate) linking: TenantLocks,
    /// Whether this replica was asked to stop. It may serve for a long time yet.
    pub(crate) is_stopping: AtomicBool,
}

impl Cluster {
    /// Proposes a command. The inner result is the state machine's response.
    #[boxed]
    pub async fn propose(
        &self,
        actor: &str,
        operation: Operation,
    ) -> Result<Result<Outcome, Refusal>, Error> {
        self.propose_command(Command::new(actor, Millis(0), operation)).await.map(|(_, done)| done)
    }

    /// Gives a command the current time, proposes it, and returns the revision at which it was applied. The outcome has a
    /// different revision if the request was already executed.
    #[boxed]
    pub async fn propose_command(
        &self,
        command: Command,
    ) -> Result<(Revision, Result<Outcome, Refusal>), Error> {
        self.state.verify_time().await;
        let command = Command { time: self.state.clock.stamp(), ..command };
        if !self.is_final() && query::needs_migration(&self.state.stale_read()?)? {
            // This fails unless the local state was merely behind.
            self.state.read().await?;
        }
        if let Some(unchanged) = self.check_room(&command).await? {
            return Ok(unchanged);
        }
        if command.features().any(|feature| feature == Feature::LATEST) {
            self.require_upgrade().await?;
        }
        let encoded = command.encode();
        // In the log, a command that does not survive its encoding would stop every replica.
        Command::decode(&encoded).map_err(|error| Error::corrupt("the command for this request", error))?;
        let proposed = self.state.group.propose(encoded).await?;
        Ok((Revision(proposed.index), decode_response(&proposed.response)?))
    }

    /// Commits a step to a later format. The caller has checked that the nodes support it.
    async fn change_format(&self, operation: Operation) -> Result<(), Error> {
        self.state.verify_time().await;
        let command = Command::new(ACTOR, self.state.clock.stamp(), operation);
        decode_response(&self.state.group.propose(command.encode()).await?.response)??;
        Ok(())
    }

    /// Returns whether a replica is known to be a member of no group. Only the message log's leader can know
    /// that, because any other replica may be far behind in that log.
    pub(crate) fn has_left_every_group(&self, node: u64) -> bool {
        let has_left = |status: Status| status.members.iter().all(|member| member.node != node);
        let has_left_messages = match self.messages.status() {
            Some(status) => status.leader == Some(status.node) && has_left(status),
            None => self
                .state
                .stale_read()
                .is_ok_and(|reader| matches!(query::message_log_bootstrap_replica(&reader), Ok(None))),
        };
        has_left_messages && has_left(self.state.group.status())
    }
}
