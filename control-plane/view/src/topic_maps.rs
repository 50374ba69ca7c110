//! Topic maps, which map a common topic to a per-device topic.
use revoq_proto::v1;
use serde::Serialize;

use super::{Fence, View, plural};

/// A topic map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TopicMap {
    /// The tenant.
    pub tenant: String,
    /// The topics as clients name them.
    pub theirs: String,
    /// The topics that they map to, with variables.
    pub ours: String,
}

impl From<v1::TopicMap> for TopicMap {
    fn from(wire: v1::TopicMap) -> TopicMap {
        TopicMap { tenant: wire.tenant, theirs: wire.theirs, ours: wire.ours }
    }
}

impl View for TopicMap {
    const COLUMNS: &'static [&'static str] = &["clients call", "what is"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![("clients call", self.theirs.clone()), ("what is", self.ours.clone())]
    }
}

/// A topic map was changed, or would be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TopicMapChange {
    /// The revision of the change. Null for a dry run.
    pub revision: Option<u64>,
    /// Dry run: persistent sessions of offline clients that would end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_away: Option<u64>,
    /// Dry run: messages queued in those sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_waiting: Option<u64>,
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
            sessions_away: sum(|node| node.away),
            messages_waiting: sum(|node| node.waiting),
            fence: None,
        }
    }

    /// Returns a summary without a trailing newline.
    #[must_use]
    pub fn summary(&self) -> String {
        match self.revision {
            Some(revision) => format!("changed; revision {revision}"),
            None => format!(
                "dry run: {} of absent clients would end with {}; connected clients that subscribe to these topics would \
                 connect again",
                plural(self.sessions_away.unwrap_or_default(), "kept session"),
                plural(self.messages_waiting.unwrap_or_default(), "waiting message")
            ),
        }
    }
}
