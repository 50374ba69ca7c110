//! Topic maps, which map a common topic to a per-device topic.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Fence, Tabular, plural};

/// A topic map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct TopicMap {
    /// The tenant.
    pub tenant: String,
    /// The common topic filter that clients use.
    pub theirs: String,
    /// The per-device topic filter, which contains variables.
    pub ours: String,
}

impl From<v1::TopicMap> for TopicMap {
    fn from(wire: v1::TopicMap) -> TopicMap {
        TopicMap { tenant: wire.tenant, theirs: wire.theirs, ours: wire.ours }
    }
}

impl Tabular for TopicMap {
    const COLUMNS: &'static [&'static str] = &["common_filter", "device_filter"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![("common_filter", self.theirs.clone()), ("device_filter", self.ours.clone())]
    }
}

/// The result of changing a topic map, or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct TopicMapChange {
    /// The revision of the change. Null for a dry run.
    pub revision: Option<u64>,
    /// Dry run: live sessions that would be cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_sessions: Option<u64>,
    /// Dry run: persistent sessions of offline clients that would end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_away: Option<u64>,
    /// Dry run: messages queued in those sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_waiting: Option<u64>,
    /// Dry run: the counts that are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The fence, with `--wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl TopicMapChange {
    /// Converts a response.
    #[must_use]
    pub fn new(dry_run: bool, wire: &v1::SetTopicMapResponse) -> TopicMapChange {
        let sum = |of: fn(&v1::SessionCount) -> u64| dry_run.then(|| wire.sessions.iter().map(of).sum());
        TopicMapChange {
            revision: (!dry_run).then_some(wire.revision),
            live_sessions: sum(|node| node.sessions),
            sessions_away: sum(|node| node.away),
            messages_waiting: sum(|node| node.waiting),
            warnings: wire.warnings.clone(),
            fence: None,
        }
    }

    /// Returns a summary without a trailing newline.
    #[must_use]
    pub fn summary(&self) -> String {
        match self.revision {
            Some(revision) => format!("changed; revision {revision}"),
            None => format!(
                "dry run: {} of offline clients would end, discarding {}; {} would have to reconnect",
                plural(self.sessions_away.unwrap_or_default(), "persistent session"),
                plural(self.messages_waiting.unwrap_or_default(), "queued message"),
                plural(self.live_sessions.unwrap_or_default(), "connected client")
            ),
        }
    }
}
