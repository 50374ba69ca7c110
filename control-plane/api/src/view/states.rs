//! States, kinds and roles. JSON and text show them by name.

use std::fmt;

use revoq_proto::convert::ConvertError;
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize, Serializer};

/// An enum value from a replica, which may run a newer release than this binary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported<T> {
    /// A value of this release.
    Known(T),
    /// The text to show for any other value.
    Unknown(String),
}

impl<T> Reported<T> {
    /// Converts the number of a protobuf enum.
    pub(super) fn decode(parse: fn(&'static str, i32) -> Result<T, ConvertError>, number: i32) -> Self {
        parse("", number).map_or_else(|_| Reported::Unknown(format!("unknown ({number})")), Reported::Known)
    }
}

impl<T: DeserializeOwned> From<String> for Reported<T> {
    fn from(name: String) -> Reported<T> {
        T::deserialize(StrDeserializer::<Error>::new(&name)).map_or(Reported::Unknown(name), Reported::Known)
    }
}

impl<T: PartialEq> PartialEq<T> for Reported<T> {
    fn eq(&self, other: &T) -> bool {
        matches!(self, Reported::Known(value) if value == other)
    }
}

impl<T: fmt::Display> fmt::Display for Reported<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reported::Known(value) => value.fmt(f),
            Reported::Unknown(text) => f.pad(text),
        }
    }
}

impl<T: fmt::Display> Serialize for Reported<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Defines enums that are displayed as they are serialized.
macro_rules! named_enums {
    ($(#[$doc:meta] enum $Name:ident $variants:tt)*) => {$(
        #[$doc]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[expect(missing_docs, reason = "documented in the `.proto` files")]
        pub enum $Name $variants

        impl fmt::Display for $Name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(f)
            }
        }
    )*};
}

named_enums! {
    /// The Raft role of a replica, or the lease state of a broker node.
    enum NodeState { Leader, Follower, Learner, Unreachable, Fresh, Stale, Fenced, Gone }
    /// The state of a queue's slowest subscriber.
    enum QueueState { Consuming, Stalled, Offline }
    /// The credential with which an administrator authenticates.
    enum AdministratorCredential { Certificate, Token }
    /// Whether the cluster has an authority's key, or only trusts the authority.
    enum AuthorityKind { Issuing, Trusted }
    /// How the certificates of an external authority are registered.
    enum RegistrationMode {
        Required,
        #[serde(rename = "on-first-use")] OnFirstUse,
        #[serde(rename = "on-approval")] OnApproval,
    }
    /// The kind of change to the broker nodes' view.
    enum ChangeKind {
        Denied, Allowed, Tenant, Authority, Setting, Registered, NodeRemoved, Peer, PeerGone, Policy,
        PolicyGone, PolicyAttached, PolicyDetached, TopicMap, TopicMapGone, Drained, Undrained, Rebalance,
        SerialRevoked, IssuerHold, Horizon, TicketKeys, Labels, Device, Lineage, Intermediate, DenialByDefault,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_newer_releases_are_still_shown() {
        let [known, newer] = ["fresh", "witness"].map(|name| Reported::<NodeState>::from(name.to_owned()));
        assert_eq!(known, NodeState::Fresh);
        let json = serde_json::to_string(&(known, newer, [2, 9].map(crate::view::state))).expect("names");
        assert_eq!(json, r#"["fresh","witness",["active","unknown (9)"]]"#);
    }
}
