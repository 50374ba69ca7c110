//! Moves the messages of a shared subscription whose persistent members are all offline to its other members.
//!
//! The log does not know the members without a persistent session, so one of their nodes reads the messages.
//! A message that is delivered at QoS 1 is removed from the log after a member has received it. One that may be
//! delivered at QoS 2 is removed first, so that it is never delivered twice.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use revoq_credentials::TenantName;
use revoq_message::DeliveryGuard;
use revoq_message_log::{LogCommand, Outcome, Position, RemoveSharedCommand};
use revoq_mqtt::{QoS, TopicFilter};
use revoq_proto::v1::{PageRequest, StoredMessage};
use revoq_routing::stable_hash;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::LogClient;
use crate::mesh::SharedSubscriptionStore as _;

/// How often the groups are checked for local members.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of groups that are checked before other tasks run.
const CHECKS_PER_POLL: usize = 256;
/// The longest interval between two reads for a group. It doubles with each read that finds nothing.
const READ_INTERVAL_MAX: Duration = Duration::from_secs(8);
/// The number of messages that the members hold at a time.
const PAGE_MESSAGES: u32 = 100;
/// Their size in bytes.
const PAGE_BYTES: u32 = 256 * 1024;

type GroupKey = (TenantName, TopicFilter);

/// The shared subscriptions that have persistent members, none of them connected.
#[derive(Default)]
pub(crate) struct OfflineGroups(BTreeMap<GroupKey, OfflineGroup>);

struct OfflineGroup {
    /// If false, the entry remains only until its messages are no longer being moved.
    is_offline: bool,
    is_moving: bool,
    read_at: Instant,
    read_interval: Duration,
}

impl OfflineGroups {
    /// Records the state of a group, as announced by the leader.
    pub(crate) fn set(&mut self, tenant: &str, filter: &str, is_offline: bool) {
        let (Ok(tenant), Ok(filter)) = (tenant.parse(), filter.parse()) else { return };
        let key = (tenant, filter);
        let is_moving = self.0.remove(&key).is_some_and(|group| group.is_moving);
        if is_offline || is_moving {
            let group = OfflineGroup {
                is_offline,
                is_moving,
                read_at: Instant::now(),
                read_interval: CHECK_INTERVAL,
            };
            self.0.insert(key, group);
        }
    }

    /// Forgets all groups, which the leader is about to announce again.
    pub(super) fn clear(&mut self) {
        self.0.retain(|_, group| {
            group.is_offline = false;
            group.is_moving
        });
    }

    fn finish(&mut self, key: &GroupKey) {
        let Some(group) = self.0.get_mut(key).filter(|group| group.is_offline) else {
            self.0.remove(key);
            return;
        };
        group.is_moving = false;
        group.read_at = Instant::now() + group.read_interval;
        group.read_interval = (2 * group.read_interval).min(READ_INTERVAL_MAX);
    }
}

impl LogClient {
    /// Serves the groups for which this node is responsible. Never returns.
    pub(super) async fn serve_offline_groups(self: &Arc<LogClient>) {
        loop {
            while self.offline_groups.lock().0.is_empty() {
                self.groups_changed.notified().await;
            }
            sleep(CHECK_INTERVAL).await;
            let mut from = Bound::Unbounded;
            while let Some(last) = self.check_groups(from) {
                from = Bound::Excluded(last);
                tokio::task::yield_now().await;
            }
        }
    }

    /// Starts to move the messages of the next few groups, where that is due. Returns the last one if more may follow.
    fn check_groups(self: &Arc<LogClient>, from: Bound<GroupKey>) -> Option<GroupKey> {
        let now = Instant::now();
        let mut groups = self.offline_groups.lock();
        for (count, (key, group)) in (1..).zip(groups.0.range_mut((from, Bound::Unbounded))) {
            if !group.is_moving && group.read_at <= now && self.mesh.is_first_owner(&key.0, &key.1) {
                group.is_moving = true;
                let log_client = self.clone();
                let key = key.clone();
                tokio::spawn(async move {
                    while log_client.move_page(&key).await {}
                    log_client.offline_groups.lock().finish(&key);
                });
            }
            if count == CHECKS_PER_POLL {
                return Some(key.clone());
            }
        }
        None
    }

    /// Moves one page of messages, and waits until the members have them. Returns whether to continue.
    async fn move_page(&self, (tenant, filter): &GroupKey) -> bool {
        let group = stable_hash(filter.as_bytes());
        let request = PageRequest {
            tenant: tenant.to_string(),
            group: Some(group),
            messages_max: PAGE_MESSAGES,
            bytes_max: PAGE_BYTES,
            // Otherwise the page could hold messages that were just removed.
            at_least: self.committed().0,
            ..PageRequest::default()
        };
        let Some(page) = self.read_page_alone(request).await else { return false };
        let moved =
            join_all(page.messages.into_iter().map(|stored| self.move_message(tenant, group, stored))).await;
        !moved.is_empty() && !moved.contains(&None)
    }

    /// Returns `None` if the message stays in the log.
    async fn move_message(&self, tenant: &TenantName, group: u64, stored: StoredMessage) -> Option<()> {
        let queue = Position(*stored.queues.first()?);
        let position = Position(stored.position);
        let message = Arc::new(self.epoch.decode(stored.message)?);
        let remove = || async {
            let remove = RemoveSharedCommand { tenant: tenant.as_str(), group, queue, message: position };
            (self.command(&LogCommand::RemoveShared(remove)).await.ok()?.outcome == Outcome::Done)
                .then_some(())
        };
        let is_removed_first =
            message.qos() == QoS::ExactlyOnce && !self.mesh.downgrades_locally(tenant, group);
        if is_removed_first {
            remove().await?;
        }
        let (guard, received) = oneshot::channel::<()>();
        let guard = Some(DeliveryGuard(Arc::new(guard)));
        if !self.router.for_tenant(tenant).offer_to_members(group, &message, guard) {
            if is_removed_first {
                drop(self.store_for_group(tenant, &message, group));
            }
            return None;
        }
        // The guard is also dropped if the member leaves, after it has passed the message on.
        let _ = received.await;
        if is_removed_first { Some(()) } else { remove().await }
    }
}
