//! The background task that detects state divergence by comparing digests between replicas.
//!
//! A digest is a hash chain over all writes, so two states that have diverged never match again and can be
//! compared at any index for which both replicas have a digest. Each replica checks only itself: it stops if
//! a majority of the voters share a digest that differs from its own. If no digest has a majority (with two
//! replicas, or too many unreachable ones), the correct state is unknown. The mismatch is then logged,
//! reported in [`crate::Status::differing`], and left to the operator.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use revoq_proto::v1::raft_call::Kind;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{Group, Member, WeakGroup};
use crate::Error;
use crate::digest::{Digest, short_hex};
use crate::network::channels::{ReplicaChannels, TrafficClass};
use crate::types::{decode, encode};

/// Timeout of a digest request. The next round retries it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of consecutive undecided rounds before the mismatch is reported. A lagging replica may still break
/// the tie.
const UNDECIDED_ROUNDS_MAX: u32 = 3;
/// After all voters have agreed, the next round waits for another entry, but at most this many intervals.
const IDLE_INTERVALS_MAX: u32 = 10;

/// The result of comparing the voters' digests at one index.
#[derive(Debug, PartialEq, Eq)]
enum DigestVerdict {
    /// All digests match this replica's.
    Same,
    /// A majority of the voters match this replica, and the listed nodes do not.
    OthersDiverged(Vec<u64>),
    /// A majority of the voters have this digest, which differs from this replica's.
    Diverged(Digest),
    /// The listed nodes differ from this replica, and no digest has a majority.
    Undecided(Vec<u64>),
}

/// Compares digests periodically until the replica stops.
pub(crate) async fn run_comparison(group: WeakGroup, mut applied: watch::Receiver<u64>, every: Duration) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut undecided_rounds = 0;
    let mut agreed = None;
    loop {
        if let Some(agreed) = agreed.take() {
            _ = timeout(every * IDLE_INTERVALS_MAX, applied.wait_for(|applied| *applied != agreed)).await;
        }
        ticks.tick().await;
        let Some(group) = Group::upgrade(&group).filter(|group| group.running().is_ok()) else { return };
        // There is nothing to compare if no other replica responds.
        let Some((index, verdict)) = group.compare(&mut agreed).await else { continue };
        undecided_rounds =
            if matches!(verdict, DigestVerdict::Undecided(_)) { undecided_rounds + 1 } else { 0 };
        group.handle_verdict(index, verdict, undecided_rounds).await;
    }
}

impl Group {
    /// Requests the voters' digests. If a digest differs, requests every voter's digest again at the index of
    /// the mismatch. Sets `agreed` to an index at which every voter has this replica's digest, if there is one.
    async fn compare(&self, agreed: &mut Option<u64>) -> Option<(u64, DigestVerdict)> {
        let own = self.config().node;
        let shared_state = self.shared_state();
        let members = self.status().members;
        let voters: BTreeSet<u64> =
            members.iter().filter(|member| member.voter).map(|member| member.node).collect();
        let others: Vec<_> =
            members.into_iter().filter(|member| member.voter && member.node != own).collect();
        let responses = fetch_digests(self.channels(), &others, shared_state.state_meta().index()).await;
        let differs =
            |(at, digest): &(u64, Digest)| shared_state.digest_at(*at).is_some_and(|own| own != *digest);
        let Some(at) = responses.values().filter(|response| differs(response)).map(|(at, _)| *at).min()
        else {
            let last = responses.values().map(|(at, _)| *at).max()?;
            if responses.values().filter(|(at, _)| *at == last).count() == others.len() {
                *agreed = Some(last);
            }
            return Some((last, DigestVerdict::Same));
        };
        let mine = shared_state.digest_at(at)?;
        let responses = fetch_digests(self.channels(), &others, at).await;
        let at_index = responses.into_iter().filter(|(_, (index, _))| *index == at);
        let mut known: BTreeMap<u64, Digest> = at_index.map(|(node, (_, digest))| (node, digest)).collect();
        if voters.contains(&own) {
            known.insert(own, mine);
        }
        Some((at, evaluate(&mine, &known, voters.len() / 2 + 1)))
    }

    async fn handle_verdict(&self, index: u64, verdict: DigestVerdict, undecided_rounds: u32) {
        let differing = match verdict {
            DigestVerdict::Diverged(theirs) => {
                let own =
                    self.shared_state().digest_at(index).map_or_else(String::new, |own| short_hex(&own));
                return self.stop(Error::Diverged { index, own, theirs: short_hex(&theirs) }).await;
            }
            DigestVerdict::Same => Vec::new(),
            DigestVerdict::OthersDiverged(nodes) => {
                if self.set_differing(&nodes) {
                    tracing::error!(
                        ?nodes,
                        index,
                        "these replicas have diverged from the majority and will stop"
                    );
                }
                return;
            }
            DigestVerdict::Undecided(_) if undecided_rounds < UNDECIDED_ROUNDS_MAX => return,
            DigestVerdict::Undecided(nodes) => nodes,
        };
        if self.set_differing(&differing) && !differing.is_empty() {
            tracing::error!(
                nodes = ?differing, own = self.config().node, index,
                "the state of these replicas differs from this replica's, and no state has a majority: \
                 determine which state is correct, and replace the replicas that do not have it"
            );
        }
    }

    /// Records the set of differing nodes, and returns whether it changed.
    fn set_differing(&self, nodes: &[u64]) -> bool {
        let mut known = self.inner.differing.lock();
        let new = *known != nodes;
        nodes.clone_into(&mut known);
        new
    }
}

/// Requests each replica's digest at `index`, or at the latest earlier index for which the replica has a
/// digest.
async fn fetch_digests(
    channels: &ReplicaChannels,
    others: &[Member],
    index: u64,
) -> BTreeMap<u64, (u64, Digest)> {
    let requests = others.iter().map(|other| async move {
        let payload = encode(&index).ok()?;
        let response = channels
            .call(&other.address, other.node, TrafficClass::Log, Kind::Digest, payload, REQUEST_TIMEOUT)
            .await;
        let response =
            response.inspect_err(|error| tracing::debug!(%error, node = other.node, "no digest to compare"));
        let known = decode::<Option<(u64, Digest)>>(&response.ok()?).ok()??;
        Some((other.node, known))
    });
    join_all(requests).await.into_iter().flatten().collect()
}

/// `known` holds the voters' digests at one index, including this replica's if it is a voter.
fn evaluate(own: &Digest, known: &BTreeMap<u64, Digest>, quorum: usize) -> DigestVerdict {
    let differing: Vec<u64> =
        known.iter().filter(|(_, digest)| *digest != own).map(|(node, _)| *node).collect();
    let has_majority = |digest: &Digest| known.values().filter(|other| *other == digest).count() >= quorum;
    let majority = known.values().find(|digest| has_majority(digest));
    match majority {
        _ if differing.is_empty() => DigestVerdict::Same,
        Some(digest) if digest == own => DigestVerdict::OthersDiverged(differing),
        Some(digest) => DigestVerdict::Diverged(*digest),
        None => DigestVerdict::Undecided(differing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(own: u8, known: &[(u64, u8)], quorum: usize) -> DigestVerdict {
        evaluate(&[own; 32], &known.iter().map(|(node, digest)| (*node, [*digest; 32])).collect(), quorum)
    }

    #[test]
    fn the_majority_digest_wins() {
        assert_eq!(verdict(1, &[(1, 1), (2, 1), (3, 1)], 2), DigestVerdict::Same);
        assert_eq!(verdict(1, &[(1, 1)], 2), DigestVerdict::Same, "no other voter responds");
        assert_eq!(verdict(9, &[(1, 9), (2, 1), (3, 1)], 2), DigestVerdict::Diverged([1; 32]));
        assert_eq!(verdict(1, &[(1, 1), (2, 1), (3, 9)], 2), DigestVerdict::OthersDiverged(vec![3]));
        assert_eq!(
            verdict(9, &[(1, 1), (2, 1), (3, 1)], 2),
            DigestVerdict::Diverged([1; 32]),
            "this replica is a learner"
        );
        assert_eq!(
            verdict(9, &[(1, 9), (2, 1), (3, 1), (4, 1), (5, 9)], 3),
            DigestVerdict::Diverged([1; 32])
        );
    }

    #[test]
    fn without_a_majority_the_verdict_is_undecided() {
        assert_eq!(verdict(1, &[(1, 1), (2, 2)], 2), DigestVerdict::Undecided(vec![2]), "two voters");
        assert_eq!(
            verdict(1, &[(1, 1), (3, 2)], 2),
            DigestVerdict::Undecided(vec![3]),
            "the third voter is unreachable"
        );
        assert_eq!(verdict(1, &[(1, 1), (2, 2), (3, 3)], 2), DigestVerdict::Undecided(vec![2, 3]));
        assert_eq!(verdict(1, &[(1, 1), (2, 2), (3, 2), (4, 1)], 3), DigestVerdict::Undecided(vec![2, 3]));
        assert_eq!(verdict(9, &[(1, 1)], 2), DigestVerdict::Undecided(vec![1]), "this replica is a learner");
    }
}
