//! Driver: the leader of the message log.
//!
//! ```text
//!   Messages.Serve ──▶ StreamAcceptor ──▶ LeaderDriver ──▶ LogLeader ──▶ entries ──▶ Group
//!        ▲                                  │  ▲                                       │
//!        └──────────── frames ◀─────────────┘  └───────────── effects ◀── Machine ◀────┘
//! ```
//!
//! A replica has a [`LogLeader`](revoq_message_log::leader::LogLeader) while it is the group's leader. The
//! value is created once all entries of earlier leaders are applied. Losing the leadership drops it and
//! closes all streams, and broker nodes resend their unacknowledged commands to the next leader.

mod disks;
mod driver;
mod drops;
mod figures;
mod frames;
mod purges;
mod quotas;
mod reads;
mod rules;
mod streams;
mod wills;

use std::sync::Arc;
use std::time::Duration;

use revoq_consensus::Group;
use revoq_credentials::settings::quota::QuotaSettings;
use revoq_message_log::{
    Command, Discard, Evict, Limits, Position, Purge, Quotas, Rule, Sweep, WillDecision,
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, info};

use super::machine::{MessageLog, Published};
use crate::error::Error;
use crate::plane::Plane;
use driver::Driver;
pub(crate) use figures::Figures;
use streams::Heard;
pub(crate) use streams::{Arrivals, Reception};

/// The limits of each tenant until every node supports quotas.
const LIMITS: Limits = Limits {
    queue_messages: 100_000,
    queue_bytes: 4 * 1024 * 1024 * 1024,
    retained_messages: 1_000_000,
    retained_bytes: 1024 * 1024 * 1024,
    sessions: 10_000_000,
};

/// The delay before a leader tries again to start its driver.
const RETRY: Duration = Duration::from_millis(100);

/// The dependencies of the driver.
pub(super) struct Backing {
    pub(super) group: Group<MessageLog>,
    pub(super) machine: Arc<MessageLog>,
    /// Credentials, nodes and settings.
    pub(super) plane: Arc<Plane>,
}

/// A command that the leader issues itself.
enum Chore {
    Purge(Purge),
    Sweep {
        tenant: String,
        filter: Position,
        until: Position,
    },
    /// Discards the data of a deleted tenant.
    Forget {
        tenant: String,
    },
    Enable(Rule),
    DecideWills(Vec<WillDecision>),
    SetQuotas(Quotas),
    SetTenantQuota {
        tenant: String,
        settings: QuotaSettings,
    },
    Evict(Evict),
}

impl Chore {
    fn command(&self) -> Command<'_> {
        match self {
            Chore::Purge(purge) => Command::Purge(*purge),
            Chore::Sweep { tenant, filter, until } => {
                Command::Sweep(Sweep { tenant, filter: *filter, until: *until })
            }
            // Tenant names are never reused, so rows that arrive meanwhile are the deleted tenant's too.
            Chore::Forget { tenant } => {
                Command::Discard(Discard::Tenant { tenant, until: Position(u64::MAX) })
            }
            Chore::Enable(rule) => Command::Enable(*rule),
            Chore::DecideWills(decisions) => Command::DecideWills(decisions.clone()),
            Chore::SetQuotas(quotas) => Command::SetQuotas(*quotas),
            Chore::SetTenantQuota { tenant, settings } => {
                Command::SetTenantQuota { tenant, settings: *settings }
            }
            Chore::Evict(evict) => Command::Evict(evict.clone()),
        }
    }
}

/// Runs a driver whenever this replica is the leader, until `stop`.
pub(crate) async fn keep(backing: Arc<Backing>, mut arrivals: Arrivals, stop: CancellationToken) {
    let mut leadership = backing.group.leadership();
    let leads = async {
        loop {
            let term = tokio::select! {
                now = leadership.wait_for(|now| now.is_leader) => match now {
                    Ok(now) => now.term,
                    // The group has stopped.
                    Err(_) => return,
                },
                Some(heard) = arrivals.heard.recv() => {
                    refuse(heard);
                    continue;
                }
            };
            match lead(&backing, term, &mut arrivals).await {
                Ok(()) => info!(term, "this replica no longer leads the message log"),
                Err(error) => {
                    debug!(term, %error, "the driver of the message log's leader stopped");
                    sleep(RETRY).await;
                }
            }
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = leads => {}
    }
}

async fn lead(backing: &Arc<Backing>, term: u64, arrivals: &mut Arrivals) -> Result<(), Error> {
    let mut driver = Driver::begin(Arc::clone(backing), term).await?;
    info!(term, "this replica now leads the message log");
    driver.run(arrivals).await
}

fn refuse(heard: Heard) {
    if let Heard::Opened(_, link) = heard {
        link.end(Status::failed_precondition("this replica is not the leader"));
    }
}

#[cfg(test)]
mod tests {
    use revoq_message_log::{Batch, Claim, Client, Effect, Entry, Outcome, Process, query};
    use revoq_rows::MemoryStore;

    use super::*;

    /// Returns whether the command has more to do.
    fn apply(rows: &mut MemoryStore, index: u64, from: Option<Process>, command: &Command<'_>) -> bool {
        let mut commands = Vec::new();
        command.encode(&mut commands);
        let batches = vec![Batch { from, first: 1, commands: &commands }];
        let entry = Entry { time: 0, limits: LIMITS, batches }.encode().into();
        let applied = revoq_message_log::apply(rows, index, &entry).expect("in-memory reads do not fail");
        rows.commit(&applied.writes);
        applied.effects.iter().any(|effect| matches!(effect, Effect::Answer { outcome: Outcome::More, .. }))
    }

    #[test]
    fn a_session_that_arrives_late_does_not_stop_the_removal_of_a_tenant() {
        let (mut rows, process) = (MemoryStore::new(), Process { node: 1, incarnation: [1; 16] });
        let forget = Chore::Forget { tenant: "gone".to_owned() };
        let claim = Claim {
            client: Client { tenant: "gone", device: "", id: "late" },
            clean_start: false,
            expiry_s: 100,
            fingerprints: Vec::new(),
            revision: 0,
            will: None,
            until: None,
            denied_will: None,
        };
        apply(&mut rows, 1, None, &Command::Greet(process));
        apply(&mut rows, 2, Some(process), &Command::Claim(claim));
        assert_eq!(query::tenants(&rows), Ok(vec!["gone".to_owned()]));
        assert!((3..10).any(|index| !apply(&mut rows, index, None, &forget.command())), "never finished");
        assert_eq!(query::tenants(&rows), Ok(Vec::new()));
    }
}
