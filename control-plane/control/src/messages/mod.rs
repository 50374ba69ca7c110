//! The replicated group "messages", beside "credentials": kept sessions, their queues, retained messages and wills.
//!
//! ```text
//!   FoundMessages in the log of credentials ─▶ hosting::keep ─┬─▶ store in `messages/`, threads and connections of its own
//!                                                             ├─▶ on one replica: the group begins
//!                                                             └─▶ on its leader: the others are added
//! ```
//!
//! A cluster has the group once the setting `sessions` has asked for it. Nothing that happens to it delays credentials, except that a replica ends
//! when either of its groups has stopped by a fault.

mod calls;
mod desk;
mod hosting;
mod machine;
mod service;
mod workers;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use revoq_consensus::{Config, Dial, Error as Fault, Group, RaftService, Status, Store};
use revoq_credentials::{NodeKind, query};
use revoq_proto::v1::raft_server::RaftServer;
use revoq_rows::Reader as _;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::data::DataFolder;
use crate::error::Error;
use crate::machine::Credentials;
pub(crate) use calls::{Calls, HOST};
pub(crate) use desk::Figures;
use desk::Reception;
pub(crate) use hosting::{INDEXES_PER_MS, keep};
pub use machine::MessageLog;
pub(crate) use service::MessagesService;
use workers::Workers;

/// The group among the groups of a process.
pub(crate) const GROUP: u32 = 1;
/// How long a stop waits for the last call to let go of the state.
const RELEASE: Duration = Duration::from_secs(5);

/// The part that a replica has in the group.
pub(crate) struct Messages {
    config: Config,
    data: DataFolder,
    dial: Arc<dyn Dial>,
    credentials: Group<Credentials>,
    hosting: watch::Sender<Hosting>,
    /// A change requests a forced recovery in a term after this one. It is set at startup after `cluster force-recover`.
    recovery: watch::Sender<Option<u64>>,
}

#[derive(Clone)]
enum Hosting {
    /// The cluster has no such group, or this replica does not know yet, or it has been shut down.
    Absent,
    Running(Arc<Hosted>),
    /// It could not be started.
    Failed(Fault),
}

/// The group while it runs.
struct Hosted {
    group: Group<MessageLog>,
    machine: Arc<MessageLog>,
    service: RaftServer<RaftService>,
    reception: Reception,
    store: Store,
    workers: Workers,
    /// It was seen to be founded, which does not change any more.
    is_founded: AtomicBool,
}

impl Messages {
    /// `config` is that of the other group. Nothing is opened before the cluster uses this one.
    pub(crate) fn new(
        config: Config,
        data: DataFolder,
        dial: Arc<dyn Dial>,
        credentials: Group<Credentials>,
    ) -> Messages {
        let config = Config { group: GROUP, command_size_max: revoq_consensus::COMMAND_SIZE_MAX, ..config };
        let recovery = watch::channel((data.is_survivor() && Store::is_in(data.messages())).then_some(0)).0;
        Messages { config, data, dial, credentials, recovery, hosting: watch::channel(Hosting::Absent).0 }
    }

    fn hosted(&self) -> Option<Arc<Hosted>> {
        match &*self.hosting.borrow() {
            Hosting::Running(hosted) => Some(Arc::clone(hosted)),
            Hosting::Absent | Hosting::Failed(_) => None,
        }
    }

    /// The group, whether or not it may serve.
    pub(crate) fn group(&self) -> Option<Group<MessageLog>> {
        self.hosted().map(|hosted| hosted.group.clone())
    }

    /// Where the streams of broker nodes come in.
    fn reception(&self) -> Result<Reception, Error> {
        Ok(self.hosted().ok_or_else(absent)?.reception.clone())
    }

    /// How this replica stands in the group.
    pub(crate) fn status(&self) -> Option<Status> {
        self.hosted().map(|hosted| hosted.group.status())
    }

    /// The group, if it may serve broker nodes.
    ///
    /// # Errors
    /// The cluster has no such group, or it is still being founded.
    pub(crate) fn serving(&self) -> Result<Group<MessageLog>, Error> {
        let hosted = self.hosted().ok_or_else(absent)?;
        if !hosted.is_founded.load(Ordering::Relaxed) {
            if !self.is_founded(&hosted.group)? {
                let why = "the group of messages is being founded: too few of the replicas vote in it yet";
                return Err(Error::Unavailable(why.to_owned()));
            }
            hosted.is_founded.store(true, Ordering::Relaxed);
        }
        Ok(hosted.group.clone())
    }

    /// Founded is the group when a majority of the replicas that have rows votes in it: with fewer voters, what it acknowledges
    /// could be lost with one disk. Where it holds something it has served, and goes on also while new replicas join.
    fn is_founded(&self, group: &Group<MessageLog>) -> Result<bool, Error> {
        if !group.reader()?.scan(&[], &[u8::MAX], 1)?.is_empty() {
            return Ok(true);
        }
        let mut replicas = query::nodes(&self.credentials.reader()?)?;
        replicas.retain(|node| node.kind == NodeKind::Replica);
        let members = group.status().members;
        let votes = |node: u64| members.iter().any(|member| member.node == node && member.voter);
        Ok(2 * replicas.iter().filter(|replica| votes(replica.id.0)).count() > replicas.len())
    }

    /// Why the group stopped by itself, or could not be started.
    pub(crate) fn fault(&self) -> Option<Fault> {
        match &*self.hosting.borrow() {
            Hosting::Running(hosted) => hosted.group.fault(),
            Hosting::Failed(fault) => Some(fault.clone()),
            Hosting::Absent => None,
        }
    }

    /// Waits until the group has stopped, or could not be started, and returns why. A stop for a recovery does not count.
    pub(crate) async fn stopped(&self) -> Fault {
        let mut hosting = self.hosting.subscribe();
        loop {
            let begun = hosting.wait_for(|now| !matches!(now, Hosting::Absent)).await.map(|now| now.clone());
            let group = match begun {
                Ok(Hosting::Running(hosted)) => hosted.group.clone(),
                Ok(Hosting::Failed(fault)) => return fault,
                Ok(Hosting::Absent) | Err(_) => return pending().await,
            };
            let fault = group.stopped().await;
            if !hosting.has_changed().unwrap_or_default() {
                return fault;
            }
        }
    }

    /// The time after which a log without a leader is not merely holding an election.
    pub(crate) fn election_grace(&self) -> Duration {
        10 * self.config.election_max
    }

    /// Restarts the log with this replica as its only member, in a term after `term`. The caller must have established that
    /// the log has no quorum and that no replica has a more complete copy.
    pub(crate) async fn recover(&self, term: u64) -> Result<(), Error> {
        let mut hosting = self.hosting.subscribe();
        let before = Arc::downgrade(&self.hosted().ok_or_else(absent)?);
        self.recovery.send_replace(Some(term));
        let is_over = |now: &Hosting| match now {
            Hosting::Running(hosted) => !std::ptr::eq(Arc::as_ptr(hosted), before.as_ptr()),
            Hosting::Failed(_) => true,
            Hosting::Absent => false,
        };
        hosting.wait_for(is_over).await.map(drop).map_err(|_| absent())?;
        Ok(self.fault().map_or(Ok(()), Err)?)
    }

    /// Stops the group; if this replica leads it, another takes over first.
    pub(crate) async fn shutdown(&self) {
        if let Some(group) = self.group() {
            group.shutdown().await;
        }
    }

    /// Closes the store, once [`keep`] no longer uses it. It may have started the group after [`Messages::shutdown`].
    pub(crate) async fn release(&self) {
        let Hosting::Running(hosted) = self.hosting.send_replace(Hosting::Absent) else { return };
        hosted.group.shutdown().await;
        // With the calls that are under way.
        hosted.workers.end();
        let store = hosted.store.clone();
        drop(hosted);
        if timeout(RELEASE, store.close()).await.is_err() {
            warn!("calls that do not end still hold the files of the messages");
        }
    }
}

fn absent() -> Error {
    Error::Unavailable("this replica has not opened the message log".to_owned())
}
