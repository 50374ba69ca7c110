//! Per-tenant counts for the `$SYS` topics of broker nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use revoq_consensus::{Group, StateReader};
use revoq_message_log::query;
use revoq_message_log::query::OfflineSessionCounts;
use revoq_proto::v1;
use revoq_proto::v1::statistics_reply::Counts;
use tokio::task::spawn_blocking;
use tracing::debug;

use crate::error::Error;

/// Counting offline sessions reads all sessions. The pause after a count is this many times its duration.
const PAUSE_FACTOR: u32 = 50;

/// The latest count of offline sessions. It is needed only during an upgrade, until the log keeps the counts.
#[derive(Default)]
pub(super) struct OfflineSessionStatistics {
    offline: Mutex<HashMap<String, OfflineSessionCounts>>,
    /// The applied index when the latest count began.
    counted_at: AtomicU64,
    /// The earliest time for the next count. Locked while one is running.
    due: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl OfflineSessionStatistics {
    /// Starts a count in the background, if one is due and the state has changed.
    pub(super) fn refresh(self: &Arc<OfflineSessionStatistics>, group: Group) {
        let statistics = Arc::clone(self);
        let start = Instant::now();
        let due = Arc::clone(&self.due).try_lock_owned().ok();
        let Some(mut due) = due.filter(|due| due.is_none_or(|due| due <= start)) else { return };
        let applied = *group.applied().borrow();
        if self.counted_at.swap(applied, Ordering::Relaxed) == applied {
            return;
        }
        spawn_blocking(move || {
            match count(&group) {
                Ok(offline) => *statistics.offline.lock() = offline,
                Err(error) => debug!(%error, "offline sessions cannot be counted"),
            }
            *due = Some(Instant::now() + start.elapsed() * PAUSE_FACTOR);
        });
    }

    pub(super) fn reply(
        &self,
        reader: &StateReader,
        request: &v1::StatisticsRequest,
    ) -> Result<v1::StatisticsReply, Error> {
        let mut tenants = Vec::with_capacity(request.tenants.len());
        let is_counted = query::are_sessions_counted(reader)?;
        for tenant in &request.tenants {
            let sums = query::tenant_usage(reader, tenant)?;
            let offline = if is_counted { sums.offline } else { self.offline.lock().get(tenant).copied() };
            let offline = offline.unwrap_or_default();
            tenants.push(Counts {
                retained_messages: sums.retained,
                queued_messages: sums.queued,
                bytes: sums.retained_bytes + sums.queued_bytes,
                offline_sessions: offline.sessions,
                offline_subscriptions: offline.subscriptions,
            });
        }
        Ok(v1::StatisticsReply { tenants })
    }
}

fn count(group: &Group) -> Result<HashMap<String, OfflineSessionCounts>, Error> {
    let reader = group.reader()?;
    let mut offline = HashMap::new();
    if query::are_sessions_counted(&reader)? {
        return Ok(offline);
    }
    for tenant in query::tenants(&reader)? {
        let counted = query::offline(&reader, &tenant)?;
        offline.insert(tenant, counted);
    }
    Ok(offline)
}
