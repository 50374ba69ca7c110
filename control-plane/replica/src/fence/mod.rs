//! Streams changes to broker nodes, grants their leases, and tracks fences.

pub mod applied;
pub mod lease;
pub mod leaving_brokers;
pub(crate) mod notices;
mod progress;
pub(crate) mod relay;
mod status;
pub mod stored;
pub mod watch;

use std::sync::Arc;

use futures_util::stream::Stream;
use revoq_credentials::{Event, NodeId};
use revoq_proto::v1;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use crate::clock::moment;
use crate::state::CredentialState;
use crate::state::feed::EventFeed;
use crate::state::machine::CredentialStateMachine;
use crate::tasks::Tasks;
use applied::AppliedCredentialState;
use lease::LeaseKeeper;
use notices::NoticeRequests;
use relay::LeaderRelay;
pub use status::may_serve;
use watch::{MessageTaps, UsageReportBatcher, WatchContext, WatcherRegistry};

/// The watch streams and leases of a replica.
pub struct Fencing {
    pub state: Arc<CredentialState>,
    /// Recent events.
    pub feed: Arc<EventFeed>,
    /// The leases, while this replica leads.
    pub leases: Arc<LeaseKeeper>,
    /// The broker nodes that this replica serves.
    pub watchers: Arc<WatcherRegistry>,
    pub links: Arc<WatchContext>,
    pub(crate) notices: NoticeRequests,
    pub tasks: Tasks,
}

impl Fencing {
    pub(crate) fn new(
        state: &Arc<CredentialState>,
        machine: Arc<CredentialStateMachine>,
        feed: Arc<EventFeed>,
        tasks: Tasks,
    ) -> Fencing {
        let CredentialState { group, clock, counts, features, .. } = &**state;
        let leases = Arc::new(LeaseKeeper::new(
            Arc::new(group.clone()),
            Arc::clone(&feed),
            machine.marks(),
            clock.clone(),
            counts.clone(),
        ));
        let watchers = Arc::new(WatcherRegistry::new(counts.clone()));
        let relay = Arc::new(LeaderRelay::new(Arc::clone(&leases), Arc::clone(&watchers), counts.clone()));
        let links = Arc::new(WatchContext {
            feed: Arc::clone(&feed),
            stored: Arc::new(AppliedCredentialState { group: group.clone(), machine }),
            watchers: Arc::clone(&watchers),
            liaison: relay,
            usage: Arc::default(),
            taps: Arc::default(),
            reports: Default::default(),
            clock: clock.clone(),
            snapshots: WatchContext::snapshots(),
            counts: counts.clone(),
            features: Arc::clone(features),
        });
        Fencing {
            state: state.clone(),
            feed,
            leases,
            watchers,
            links,
            notices: NoticeRequests::default(),
            tasks,
        }
    }

    /// Serves the watch stream of a broker node.
    pub fn watch(
        self: Arc<Self>,
        node: NodeId,
        inbound: Streaming<v1::BrokerMessage>,
    ) -> impl Stream<Item = Result<v1::ControlMessage, Status>> + use<> {
        let (opened, opening) = oneshot::channel();
        let gone = CancellationToken::new();
        let links = Arc::clone(&self.links);
        self.tasks.tracker.spawn(watch::inbound(Arc::clone(&links), node, inbound, opened, gone.clone()));
        watch::outbound(links, opening, gone.drop_guard())
    }

    /// Records that a broker node has a view of an earlier epoch, and whether it reports that view's denials.
    pub fn record_return(&self, node: NodeId, is_reporting: bool) {
        self.links.reports.record_return(moment(), node, is_reporting);
    }

    /// Streams the events after a revision indefinitely. Ends with `OUT_OF_RANGE` if they are compacted.
    pub fn events(&self, after: u64) -> impl Stream<Item = Result<Arc<Event>, Status>> + use<> {
        watch::events(Arc::clone(&self.feed), Arc::clone(&self.links.stored), after)
    }

    /// Redirects the broker nodes of a replica that is leaving the cluster, while it can still reach them.
    pub fn leave(&self) {
        self.watchers.close(&Status::unavailable("this replica is leaving the cluster; try another replica"));
    }

    /// Returns the usage reports from brokers.
    pub fn usage(&self) -> &UsageReportBatcher {
        &self.links.usage
    }

    /// Returns the taps that this replica has opened.
    pub fn taps(&self) -> &Arc<MessageTaps> {
        &self.links.taps
    }
}
