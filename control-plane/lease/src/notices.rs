//! Moves a broker node away from a replica that has failed silently.
//!
//! A node cannot tell a replica that hangs from one that has nothing to send, but the leader knows what the node owes
//! it: the acknowledgement of the latest event, and regular renewals. The node therefore keeps a request open at every
//! replica, and the leader responds with a *notice* if the node is overdue. The node repeats its request at once.
//!
//! One notice proves nothing, because the link may be slow. But the next one is sent only some time after the repeated
//! request has arrived, and whatever the node had sent before should have arrived too. If the watch stream has delivered
//! nothing between two notices, the replica is at fault, and the node watches another one.
//!
//! While messages that are just as late still arrive from other nodes, the cluster is only busy, and notices wait. Otherwise
//! an overload would move all nodes to one replica.
//!
//! Notices affect only availability, since a node may replace its stream at any time.
use std::collections::BTreeMap;
use std::time::Duration;

use crate::{LeaseTracker, MonotonicTime};

/// How long a node must be overdue before its first notice, and the shortest time between two.
pub const NOTICE_DELAY_MIN: Duration = Duration::from_millis(60);
/// The delay grows to this while a node stays overdue, for example because it waits for a snapshot.
pub const NOTICE_DELAY_MAX: Duration = Duration::from_secs(1);

/// The leader's side: decides when each node is sent a notice.
#[derive(Clone, Debug, Default)]
pub struct NoticeSchedule {
    overdue: BTreeMap<u64, Overdue>,
}

#[derive(Clone, Copy, Debug)]
struct Overdue {
    /// Since when the node has been overdue without acknowledging anything.
    since: MonotonicTime,
    /// Since when no node that had been overdue at least as long has caught up.
    quiet_since: MonotonicTime,
    acknowledged: u64,
}

/// The result of [`NoticeSchedule::check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueNotices {
    /// The nodes to notify, in ascending order, if they are still due after a quorum has confirmed the leadership. To a
    /// deposed leader, every node seems overdue.
    pub nodes: Vec<u64>,
    /// When to check again, unless an event is applied or a request arrives before.
    pub next_check: MonotonicTime,
}

impl NoticeSchedule {
    /// Returns the notices that are due. `target` is the revision of the latest event, and `requested` returns when a
    /// node's open request arrived.
    pub fn check(
        &mut self,
        now: MonotonicTime,
        leases: &LeaseTracker,
        target: u64,
        requested: impl Fn(u64) -> Option<MonotonicTime>,
    ) -> DueNotices {
        let mut due = DueNotices { nodes: Vec::new(), next_check: self.update(now, leases, target) };
        for (node, overdue) in &self.overdue {
            let Some(start) = requested(*node).map(|requested| requested.max(overdue.quiet_since)) else {
                continue;
            };
            let notice_at =
                start + ((start - overdue.quiet_since) / 2).clamp(NOTICE_DELAY_MIN, NOTICE_DELAY_MAX);
            if notice_at <= now {
                due.nodes.push(*node);
            } else {
                due.next_check = due.next_check.min(notice_at);
            }
        }
        due
    }

    /// Finds the overdue nodes, and returns when the next of the others is due.
    fn update(&mut self, now: MonotonicTime, leases: &LeaseTracker, target: u64) -> MonotonicTime {
        let before = std::mem::take(&mut self.overdue);
        let mut next_due = now + leases.renewal_limit(now);
        // The latest late arrival among the nodes that have been overdue since each time.
        let mut arrivals = BTreeMap::new();
        for duty in leases.duties(now, target) {
            let mut earlier = before.get(&duty.node).copied();
            let has_arrived =
                |earlier: &mut Overdue| now < duty.due || earlier.acknowledged != duty.acknowledged;
            if let Some(arrived) = earlier.take_if(has_arrived) {
                let latest = arrivals.entry(arrived.since).or_insert(duty.heard);
                *latest = duty.heard.max(*latest);
            }
            if now < duty.due {
                next_due = next_due.min(duty.due);
                continue;
            }
            let new = Overdue { since: now, quiet_since: now, acknowledged: duty.acknowledged };
            self.overdue.insert(duty.node, earlier.unwrap_or(new));
        }
        for overdue in self.overdue.values_mut() {
            let arrivals = arrivals.range(..=overdue.since).map(|(_, arrival)| *arrival);
            overdue.quiet_since = arrivals.fold(overdue.quiet_since, MonotonicTime::max);
        }
        next_due
    }
}

/// The broker node's side: the notices during one watch stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StreamNotices {
    previous: Option<MonotonicTime>,
}

impl StreamNotices {
    /// Records a notice, and returns whether to watch another replica. `silence` is the time since the stream
    /// delivered its last byte, or else since it was requested.
    pub fn handle_notice(&mut self, now: MonotonicTime, silence: Duration) -> bool {
        self.previous.replace(now).is_some_and(|previous| now.saturating_sub(previous) <= silence)
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::LeaseGracePeriod;

    use super::*;
    use crate::{BrokerNodeRow, IncarnationId, LeadershipProof, LeaseRenewal, LeaseTerms, RevisionAck};

    const PROCESS: IncarnationId = IncarnationId([1; 16]);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the leader of a term that begins at revision 10, with the broker nodes 1 to `nodes`.
    fn elected_with(nodes: u64) -> LeaseTracker {
        let grace = LeaseGracePeriod::Bounded(ms(60_000));
        let mut leases = LeaseTracker::new(LeaseTerms { lease: ms(5_000), grace });
        leases.elected(ms(0), 2);
        leases.record_proof(LeadershipProof { term: 2, commit: 10 });
        let row = |node: u64| BrokerNodeRow { node, name: node.to_string(), joined: 1, fence: None };
        leases.rows(ms(0), 10, (1..=nodes).map(row));
        leases
    }

    fn elected() -> LeaseTracker {
        elected_with(1)
    }

    fn ack(revision: u64) -> RevisionAck {
        RevisionAck {
            node: 1,
            incarnation: PROCESS,
            revision,
            sessions: None,
            cuts: Vec::new(),
            farewell: false,
        }
    }

    fn acknowledge(leases: &mut LeaseTracker, at: u64, revision: u64) {
        leases.acknowledge(ms(at), ack(revision));
    }

    fn serving() -> LeaseTracker {
        let mut leases = elected();
        leases.renew(ms(0), LeaseRenewal { node: 1, incarnation: PROCESS, sequence: 1 }).expect("a member");
        let batch = leases.begin_proof().expect("one renewal");
        leases.complete_proof(&batch, LeadershipProof { term: 2, commit: 10 });
        acknowledge(&mut leases, 0, 10);
        leases
    }

    /// Returns the times of the notices until `end`, for a node whose next request arrives after `round_trip`.
    fn notices(leases: &LeaseTracker, target: u64, round_trip: u64, end: u64) -> Vec<u64> {
        let mut schedule = NoticeSchedule::default();
        let mut times: Vec<u64> = Vec::new();
        for now in 0..end {
            let arrival = times.last().map_or(0, |last| last + round_trip);
            let due = schedule.check(ms(now), leases, target, |_| (arrival <= now).then(|| ms(arrival)));
            assert!(due.next_check > ms(now));
            times.extend(due.nodes.iter().map(|_| now));
        }
        times
    }

    #[test]
    fn a_node_that_owes_nothing_gets_no_notice_until_its_renewal_is_late() {
        assert_eq!(notices(&serving(), 10, 0, 2_121), [2_060, 2_120]);
    }

    #[test]
    fn notices_of_a_missing_acknowledgement_wait_for_the_request_and_become_rarer() {
        assert_eq!(notices(&serving(), 11, 0, 500), [60, 120, 180, 270, 405]);
        assert_eq!(notices(&serving(), 11, 400, 1_000), [60, 690]);
    }

    #[test]
    fn a_new_leader_expects_an_acknowledgement_from_its_own_term() {
        let mut leases = elected();
        acknowledge(&mut leases, 0, 9);
        assert_eq!(notices(&leases, 9, 0, 100), [60]);
        acknowledge(&mut leases, 0, 10);
        assert!(notices(&leases, 9, 0, 100).is_empty());
        leases.deposed();
        assert!(notices(&leases, 11, 0, 3_000).is_empty());
    }

    #[test]
    fn a_late_farewell_does_not_silence_the_notices_of_the_next_process() {
        let mut leases = elected();
        leases.acknowledge(ms(0), RevisionAck { farewell: true, ..ack(9) });
        assert_eq!(leases.pending_nodes(ms(0), 10).nodes, 1);
        assert_eq!(notices(&leases, 10, 0, 100), [60]);
    }

    #[test]
    fn a_node_that_lags_but_advances_gets_no_notice() {
        let mut leases = serving();
        let mut schedule = NoticeSchedule::default();
        for step in 0..20 {
            acknowledge(&mut leases, 50 * step, 10 + step);
            assert!(schedule.check(ms(50 * step), &leases, 100, |_| Some(ms(0))).nodes.is_empty());
        }
    }

    #[test]
    fn notices_wait_while_equally_late_acknowledgements_arrive() {
        let mut leases = elected_with(10);
        let mut schedule = NoticeSchedule::default();
        let mut first = None;
        for now in 0..1_000 {
            // Nodes 1 to 8 acknowledge 50 ms apart.
            if now % 50 == 0 && (1..=8).contains(&(now / 50)) {
                leases.acknowledge(ms(now), RevisionAck { node: now / 50, ..ack(10) });
            }
            let due = schedule.check(ms(now), &leases, 10, |_| Some(ms(0))).nodes;
            first = first.or((!due.is_empty()).then_some((now, due)));
        }
        assert_eq!(first, Some((460, vec![9, 10])));
    }

    #[test]
    fn only_silence_between_two_notices_ends_a_stream() {
        let mut notices = StreamNotices::default();
        assert!(!notices.handle_notice(ms(1_000), ms(900)));
        assert!(!notices.handle_notice(ms(1_060), ms(59)));
        assert!(notices.handle_notice(ms(1_120), ms(119)));
    }
}
