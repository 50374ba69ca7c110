//! Feature negotiation between replicas that run different releases.
//!
//! A replica skips any command that it does not support, and its state then diverges. The log can therefore
//! require features, and a replica that lacks a required feature is excluded: it receives no entries and its
//! vote does not count.
//!
//! The first release neither announces nor checks features, but it rejects unknown request kinds. Once a
//! feature is required, requests are sent with a kind that the first release does not support.
use std::sync::Arc;

use parking_lot::RwLock;
use revoq_proto::v1::RaftCall;
use revoq_proto::v1::raft_call::Kind;
use tonic::Status;

/// A feature of the protocol, never of the log. A proposal needs it if its payload begins with a term.
pub(crate) const PROPOSE_IN_TERM: &str = "propose-in-term";

/// The features that this binary supports, and those that the group's log requires. The
/// [`Machine`](crate::Machine) keeps the required set up to date.
#[derive(Debug, Default)]
pub struct Features {
    known: Vec<String>,
    needed: RwLock<Arc<[String]>>,
}

impl Features {
    /// Creates the feature set of a binary that supports `known`.
    #[must_use]
    pub fn new(known: Vec<String>) -> Self {
        Self { known, needed: RwLock::default() }
    }

    /// Returns the features that this binary supports.
    #[must_use]
    pub fn known(&self) -> &[String] {
        &self.known
    }

    /// Returns the features that the locally applied state requires.
    #[must_use]
    pub fn needed(&self) -> Arc<[String]> {
        Arc::clone(&self.needed.read())
    }

    /// Replaces the set of required features.
    pub fn need(&self, needed: Vec<String>) {
        *self.needed.write() = needed.into();
    }

    /// Returns the required features that are not in `known`.
    #[must_use]
    pub fn missing(&self, known: &[String]) -> Vec<String> {
        self.needed().iter().filter(|name| !known.contains(name)).cloned().collect()
    }

    /// Wraps an outgoing request so that only replicas with all required features accept it.
    pub(crate) fn guard(&self, call: RaftCall) -> RaftCall {
        let call = RaftCall { features: self.known.clone(), ..call };
        let needed = self.needed();
        if needed.is_empty() {
            return call;
        }
        RaftCall { needed: needed.to_vec(), guarded: call.kind, kind: Kind::Guarded.into(), ..call }
    }

    /// Checks that neither side lacks a feature that the other requires, and returns the request's real kind.
    pub(crate) fn admit(&self, call: &RaftCall) -> Result<Kind, Status> {
        let lacks = |who: &str, names: &[String]| {
            let names = names.join(", ");
            Err(Status::unimplemented(format!(
                "{who} does not know {names}, which this cluster uses: upgrade it"
            )))
        };
        let unknown: Vec<String> = call
            .needed
            .iter()
            .filter(|name| !self.known.contains(name) && *name != PROPOSE_IN_TERM)
            .cloned()
            .collect();
        if !unknown.is_empty() {
            return lacks("this replica", &unknown);
        }
        let missing = self.missing(&call.features);
        if !missing.is_empty() {
            return lacks("the calling replica", &missing);
        }
        Ok(if call.kind() == Kind::Guarded { call.guarded() } else { call.kind() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn features(known: &[&str], needed: &[&str]) -> Features {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let features = Features::new(names(known));
        features.need(names(needed));
        features
    }

    fn vote() -> RaftCall {
        RaftCall { kind: Kind::Vote.into(), ..RaftCall::default() }
    }

    #[test]
    fn all_releases_interoperate_while_no_feature_is_required() {
        let new = features(&["a"], &[]);
        assert_eq!(new.guard(vote()).kind(), Kind::Vote, "the first release knows this kind");
        assert_eq!(new.admit(&vote()).expect("a request from the first release"), Kind::Vote);
    }

    #[test]
    fn a_required_feature_excludes_replicas_that_lack_it() {
        let new = features(&["a"], &["a"]);
        let newer = features(&["a", "b"], &["a", "b"]);
        let call = new.guard(vote());
        assert_eq!(call.kind(), Kind::Guarded, "the first release rejects this kind");
        assert_eq!(new.admit(&call).expect("both support the feature"), Kind::Vote);
        let refused = new.admit(&vote()).expect_err("a request from the first release");
        assert!(refused.message().contains("the calling replica does not know a"), "{refused}");
        let refused = newer.admit(&call).expect_err("the caller lacks b");
        assert!(refused.message().contains("the calling replica does not know b"), "{refused}");
        let refused = new.admit(&newer.guard(vote())).expect_err("the receiver lacks b");
        assert!(refused.message().contains("this replica does not know b"), "{refused}");
    }
}
