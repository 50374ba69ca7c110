//! Publishes the term in which this replica leads the message log, so that broker nodes leave its predecessor.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::MessageLogHost;

/// A leader that has not heard from a quorum for this long may have a successor, and stops attracting broker nodes.
const QUORUM_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Follows the log through its restarts.
pub(crate) async fn publish_term(log: Arc<MessageLogHost>) {
    let mut hosting = log.hosting.subscribe();
    loop {
        tokio::select! {
            () = follow_group(&log) => {}
            _ = hosting.changed() => {}
        }
    }
}

/// Never returns. It holds the group only briefly, because a group that has stopped must release its store.
async fn follow_group(log: &MessageLogHost) {
    let publish = |term| log.leading_term.send_if_modified(|known| std::mem::replace(known, term) != term);
    if let Some(mut leadership) = log.group().map(|group| group.leadership()) {
        loop {
            let now = leadership.borrow_and_update().clone();
            let has_quorum = log.group().is_some_and(|group| !group.is_cut_off(QUORUM_SILENCE_MAX));
            publish(if now.is_leader && has_quorum { now.term } else { 0 });
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { break },
                () = sleep(QUORUM_SILENCE_MAX), if now.is_leader => {}
            }
        }
    }
    publish(0);
    std::future::pending::<()>().await;
}
