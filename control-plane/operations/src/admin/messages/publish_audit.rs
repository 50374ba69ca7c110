//! Aggregates the audit entries of published messages.
//!
//! A caller's first message to a tenant is audited before it is published, and opens a window. One more entry
//! counts the other messages of the window when it ends. A crash can lose that count, but not who published.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use parking_lot::Mutex;
use revoq_api::shortened;
use revoq_api::view::plural;
use revoq_credentials::TenantName;
use revoq_credentials::records::AuditTarget;
use revoq_replica::Error;
use revoq_state::Operation;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

const ACTION: &str = "message.publish";
const WINDOW: Duration = Duration::from_secs(60);
/// The number of topics that an entry names.
const TOPICS_MAX: usize = 5;
/// How long a stopping replica tries to write its last entries.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The caller and the tenant.
type WindowKey = (String, TenantName);

/// The open windows of this replica.
#[derive(Default)]
pub(in crate::admin) struct PublishAudit(Mutex<HashMap<WindowKey, Window>>);

#[derive(Default)]
struct Window {
    /// Set once the first entry is committed.
    opened: Arc<OnceCell<()>>,
    /// The messages after the first.
    messages: u64,
    topics: BTreeSet<String>,
    has_more_topics: bool,
}

impl Window {
    fn add(&mut self, topic: &str) {
        let topic = shortened(topic);
        self.messages += 1;
        if self.topics.len() < TOPICS_MAX {
            self.topics.insert(topic);
        } else {
            self.has_more_topics |= !self.topics.contains(&topic);
        }
    }

    fn detail(self) -> String {
        let others = if self.has_more_topics { " and other topics" } else { "" };
        let topics = Vec::from_iter(self.topics).join(", ");
        format!("{} to {topics}{others}", plural(self.messages, "more message"))
    }
}

impl AdminOperations {
    /// Returns once the caller's current window has an entry.
    pub(super) async fn audit_publish(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        topic: &str,
    ) -> Result<(), Error> {
        let key = (permit.caller().to_string(), tenant.clone());
        // Messages are not administrative changes, and a window has at most two entries.
        let exempt = self.without_change_rate();
        loop {
            let opened = self.publish_window(&key);
            let mut is_first = false;
            let open = || {
                is_first = true;
                exempt.audit(permit, ACTION, format!("tenant {tenant}"), Some(tenant), format!("to {topic}"))
            };
            opened.get_or_try_init(open).await?;
            if is_first {
                return Ok(());
            }
            // The window may have ended meanwhile.
            let mut windows = self.publish_audit.0.lock();
            if let Some(window) = windows.get_mut(&key).filter(|window| window.opened.initialized()) {
                window.add(topic);
                return Ok(());
            }
        }
    }

    fn publish_window(&self, key: &WindowKey) -> Arc<OnceCell<()>> {
        let mut windows = self.publish_audit.0.lock();
        let window = windows.entry(key.clone()).or_insert_with(|| {
            let operations = self.clone();
            let key = key.clone();
            self.brokers.tasks.spawn(async move {
                sleep(WINDOW).await;
                operations.end_publish_window(key).await;
            });
            Window::default()
        });
        Arc::clone(&window.opened)
    }

    async fn end_publish_window(&self, key: WindowKey) {
        let window = self.publish_audit.0.lock().remove(&key);
        let Some(window) = window.filter(|window| window.messages > 0) else { return };
        let (actor, tenant) = key;
        let messages = window.messages;
        let operation = Operation::RecordRefusal {
            action: ACTION.to_owned(),
            subject: format!("tenant {tenant}"),
            code: "ok".to_owned(),
            detail: window.detail(),
            target: Some(AuditTarget::tenant(Some(&tenant))),
        };
        if let Err(error) = self.cluster.propose(&actor, operation).await {
            warn!(%error, actor, %tenant, messages, "cannot audit the number of published messages");
        }
    }

    /// Writes the audit entries that are still being aggregated. Call this before the replica stops.
    #[boxed]
    pub async fn flush_audit(&self) {
        let keys: Vec<WindowKey> = self.publish_audit.0.lock().keys().cloned().collect();
        let ending: Vec<_> = keys.into_iter().map(|key| self.end_publish_window(key)).collect();
        if timeout(FLUSH_TIMEOUT, join_all(ending)).await.is_err() {
            warn!("cannot audit the number of published messages before stopping");
        }
    }
}
