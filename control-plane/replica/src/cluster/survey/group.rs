//! Conclusions about one Raft group from the reports of all replicas.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use revoq_consensus::Progress;

/// One of the two Raft groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftGroupKind {
    Credentials,
    Messages,
}

impl RaftGroupKind {
    /// The group's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            RaftGroupKind::Credentials => "credentials",
            RaftGroupKind::Messages => "messages",
        }
    }

    fn recovery_command(self) -> &'static str {
        match self {
            RaftGroupKind::Credentials => "`revoqctl cluster force-recover`",
            RaftGroupKind::Messages => "`revoqctl cluster recover-messages`",
        }
    }
}

impl fmt::Display for RaftGroupKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RaftGroupKind::Credentials => "the credentials group",
            RaftGroupKind::Messages => "the message log",
        })
    }
}

/// A replica's response about one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RaftProgressReport {
    Unreachable,
    /// The replica is running, but has not opened the group yet.
    Starting,
    Progress(Progress),
}

impl RaftProgressReport {
    pub fn progress(&self) -> Option<&Progress> {
        match self {
            RaftProgressReport::Progress(progress) => Some(progress),
            RaftProgressReport::Unreachable | RaftProgressReport::Starting => None,
        }
    }
}

/// A replica and its report.
#[derive(Clone, Debug)]
pub struct SurveyedReplica {
    pub node: u64,
    pub name: String,
    pub report: RaftProgressReport,
}

impl SurveyedReplica {
    pub fn is_reachable(&self) -> bool {
        self.report != RaftProgressReport::Unreachable
    }

    /// The term and index of the replica's last entry. Zeros if it is empty or did not report.
    pub fn last_log(&self) -> (u64, u64) {
        self.report.progress().map_or((0, 0), |progress| progress.last_log)
    }

    pub(crate) fn has_copy(&self) -> bool {
        self.last_log().1 > 0
    }
}

/// The state of one group.
#[derive(Debug)]
pub struct RaftGroupSurvey {
    pub kind: RaftGroupKind,
    /// The leader, if a quorum follows it.
    pub leader: Option<u64>,
    /// The highest commit index when the survey began.
    pub committed: u64,
    /// Every replica of the cluster, whether or not it is a member of this group yet.
    pub replicas: Vec<SurveyedReplica>,
    /// The voters according to the most complete copy. They can include removed replicas.
    voter_sets: Vec<Vec<u64>>,
}

impl RaftGroupSurvey {
    pub fn new(kind: RaftGroupKind, committed: u64, replicas: Vec<SurveyedReplica>) -> RaftGroupSurvey {
        let mut group = RaftGroupSurvey { kind, leader: None, committed, replicas, voter_sets: Vec::new() };
        let copy = group.most_complete().and_then(|replica| replica.report.progress());
        group.voter_sets = copy.map_or_default(|progress| progress.voter_sets.clone());
        let reports = group.replicas.iter().filter_map(|replica| replica.report.progress());
        let named = reports.filter_map(|progress| Some((progress.term, progress.leader?))).max();
        // Followers keep receiving heartbeats from a leader that has lost its quorum, so the leader's own
        // report decides.
        group.leader = named.map(|(_, leader)| leader).filter(|leader| {
            let own = group.replica(*leader).map(|replica| replica.report.progress());
            own.is_some_and(|own| own.is_none_or(|progress| progress.leader == Some(*leader)))
        });
        group
    }

    pub fn replica(&self, node: u64) -> Option<&SurveyedReplica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the replica that has every committed entry that any responding replica has.
    pub fn most_complete(&self) -> Option<&SurveyedReplica> {
        let reporting = self.replicas.iter().filter(|replica| replica.report.progress().is_some());
        reporting.max_by_key(|replica| (replica.last_log(), Reverse(replica.node)))
    }

    pub fn lag(&self, replica: &SurveyedReplica) -> Option<u64> {
        Some(self.committed.saturating_sub(replica.report.progress()?.applied))
    }

    pub fn role(&self, replica: &SurveyedReplica) -> &'static str {
        if !replica.is_reachable() {
            "unreachable"
        } else if self.leader == Some(replica.node) {
            "leader"
        } else if self.is_voter(replica.node) {
            "follower"
        } else {
            "learner"
        }
    }

    fn is_voter(&self, node: u64) -> bool {
        self.voter_sets.iter().any(|voters| voters.contains(&node))
    }

    /// Returns whether the replicas that satisfy `counts` are a majority of every voter set, with `spare`
    /// left over.
    fn has_majority(&self, spare: usize, counts: impl Fn(&SurveyedReplica) -> bool) -> bool {
        let is_majority = |voters: &Vec<u64>| {
            let counted = voters.iter().filter(|node| self.replica(**node).is_some_and(&counts)).count();
            counted > voters.len() / 2 + spare
        };
        !self.voter_sets.is_empty() && self.voter_sets.iter().all(is_majority)
    }

    /// Returns whether the running replicas have a leader or can elect one.
    pub fn has_quorum(&self) -> bool {
        let has_candidate = self.most_complete().is_some_and(|replica| self.is_voter(replica.node));
        self.leader.is_some() || (has_candidate && self.has_majority(0, SurveyedReplica::is_reachable))
    }

    /// Returns why the group has no leader, and the remedy.
    pub fn outage(&self) -> Option<String> {
        if self.leader.is_some() {
            return None;
        }
        let kind = self.kind;
        let command = self.kind.recovery_command();
        if self.has_quorum() {
            return Some(format!(
                "{kind} is electing a leader; if this lasts, check the network between the replicas"
            ));
        }
        let mut causes = self.problems(|replica| replica.report.progress().is_none());
        if self.voter_sets.is_empty() {
            causes.insert(0, "no responding replica has a copy".to_owned());
        }
        let remedy = if self.replicas.iter().all(SurveyedReplica::is_reachable) {
            format!("run {command}")
        } else {
            format!("start the unreachable replicas or, if their data is lost, run {command}")
        };
        Some(format!("{kind} has no quorum ({}); {remedy}", causes.join(", ")))
    }

    /// Returns why the group may not survive if one replica stops.
    pub(crate) fn risk_of_stopping(&self) -> Option<String> {
        let kind = self.kind;
        if self.leader.is_none() {
            return Some(format!("{kind} has no leader"));
        }
        let is_healthy =
            |replica: &SurveyedReplica| self.is_voter(replica.node) && self.lag(replica) == Some(0);
        if self.has_majority(1, is_healthy) {
            return None;
        }
        let problems = self.problems(|replica| !is_healthy(replica));
        let cause = match self.voter_sets.len() {
            _ if !problems.is_empty() => problems.join(", "),
            1 => "it has fewer than three replicas".to_owned(),
            _ => "its membership is changing".to_owned(),
        };
        Some(format!("{kind} has no voter to spare ({cause})"))
    }

    /// Returns why the group would lose its quorum without the replica `own`, if it can count only on the other
    /// replicas that satisfy `stays`. A group that has no quorum, or can never spare a voter, needs no replica.
    pub(crate) fn need_for(&self, own: u64, stays: impl Fn(&SurveyedReplica) -> bool) -> Option<String> {
        let is_redundant = self.voter_sets.iter().any(|voters| voters.len() > 2);
        let is_current = |replica: &SurveyedReplica| self.lag(replica) == Some(0);
        let remains =
            |replica: &SurveyedReplica| replica.node != own && stays(replica) && is_current(replica);
        if !is_redundant || !self.is_voter(own) || !self.has_quorum() || self.has_majority(0, remains) {
            return None;
        }
        let problems = self.problems(|replica| replica.node != own && !is_current(replica));
        let cause = if problems.is_empty() { "others are stopping".to_owned() } else { problems.join(", ") };
        Some(format!("{} would lose its quorum ({cause})", self.kind))
    }

    /// Returns why the group may lose its quorum or its data if the cluster removes these replicas.
    pub fn risk_of_removing(&self, removed: &[u64]) -> Option<String> {
        if !self.voter_sets.is_empty() && !removed.iter().any(|node| self.is_voter(*node)) {
            return None;
        }
        if !self.has_quorum() {
            return self.outage();
        }
        // A running replica exits soon after its removal, so a lagging replica must not depend on the removed
        // replica.
        let is_running = |node: &u64| self.replica(*node).is_some_and(SurveyedReplica::is_reachable);
        let may_lag = !removed.iter().any(is_running);
        let is_fit = |replica: &SurveyedReplica| {
            self.is_voter(replica.node)
                && replica.is_reachable()
                && (may_lag || self.lag(replica).is_none_or(|lag| lag == 0))
        };
        let keeps_majority = |voters: &Vec<u64>| {
            let kept: Vec<_> = voters.iter().filter(|node| !removed.contains(node)).collect();
            kept.iter().filter(|node| self.replica(***node).is_some_and(is_fit)).count() > kept.len() / 2
        };
        if !self.voter_sets.is_empty() && self.voter_sets.iter().all(keeps_majority) {
            return None;
        }
        let problems = self.problems(|replica| !removed.contains(&replica.node) && !is_fit(replica));
        Some(format!(
            "the remaining replicas would not be a quorum of {} ({}); wait until they have caught up",
            self.kind,
            problems.join(", ")
        ))
    }

    /// Describes the replicas that satisfy `is_relevant`, and the voters that no longer exist.
    fn problems(&self, is_relevant: impl Fn(&SurveyedReplica) -> bool) -> Vec<String> {
        let describe = |replica: &SurveyedReplica| {
            let problem = match &replica.report {
                RaftProgressReport::Unreachable => "is unreachable".to_owned(),
                RaftProgressReport::Starting => "is starting".to_owned(),
                RaftProgressReport::Progress(_) if !self.is_voter(replica.node) => {
                    "is not a voter yet".to_owned()
                }
                RaftProgressReport::Progress(_) => {
                    format!("is {} entries behind", self.lag(replica).unwrap_or_default())
                }
            };
            format!("{} {problem}", replica.name)
        };
        let gone: BTreeSet<_> =
            self.voter_sets.iter().flatten().filter(|node| self.replica(**node).is_none()).collect();
        let gone = gone.into_iter().map(|node| format!("voter {node} was removed or replaced"));
        self.replicas.iter().filter(|replica| is_relevant(replica)).map(describe).chain(gone).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, leader: Option<u64>, voter_sets: &[&[u64]]) -> RaftProgressReport {
        let voter_sets = voter_sets.iter().map(|voters| voters.to_vec()).collect();
        RaftProgressReport::Progress(Progress {
            leader,
            term: 1,
            applied: index,
            committed: index,
            last_log: (1, index),
            voter_sets,
        })
    }

    fn empty() -> RaftProgressReport {
        RaftProgressReport::Progress(Progress::default())
    }

    /// Numbers the replicas from 1. The commit index is 9.
    fn group<const N: usize>(reports: [RaftProgressReport; N]) -> RaftGroupSurvey {
        let replica = |(node, report)| SurveyedReplica { node, name: format!("r{node}"), report };
        RaftGroupSurvey::new(RaftGroupKind::Messages, 9, (1..).zip(reports).map(replica).collect())
    }

    #[track_caller]
    fn assert_mentions(text: Option<String>, part: &str) {
        let text = text.expect("a reason");
        assert!(text.contains(part), "{text}");
    }

    #[test]
    fn stopping_is_safe_only_with_a_caught_up_voter_to_spare() {
        let voter = |index| at(index, Some(1), &[&[1, 2, 3]]);
        assert_eq!(group([voter(9), voter(9), voter(9)]).risk_of_stopping(), None);
        for (third, reason) in
            [(voter(4), "r3 is 5 entries behind"), (RaftProgressReport::Unreachable, "r3 is unreachable")]
        {
            assert_mentions(group([voter(9), voter(9), third]).risk_of_stopping(), reason);
        }
        let joint = || at(9, Some(1), &[&[1, 2], &[1, 2, 3]]);
        assert_mentions(group([joint(), joint(), joint()]).risk_of_stopping(), "membership is changing");
        assert_mentions(group([at(9, Some(1), &[&[1]])]).risk_of_stopping(), "fewer than three");
    }

    #[test]
    fn a_replica_is_needed_only_for_a_quorum_that_its_stop_would_end() {
        use RaftProgressReport::Unreachable;
        let voter = |index| at(index, Some(1), &[&[1, 2, 3]]);
        let healthy = group([voter(9), voter(9), voter(9)]);
        assert_eq!(healthy.need_for(1, |_| true), None);
        assert_mentions(healthy.need_for(1, |replica| replica.node != 3), "others are stopping");
        assert_mentions(group([voter(9), voter(9), Unreachable]).need_for(2, |_| true), "r3 is unreachable");
        let lagging = group([voter(9), voter(9), voter(4)]);
        assert_mentions(lagging.need_for(2, |_| true), "r3 is 5 entries behind");
        assert_eq!(lagging.need_for(3, |_| true), None);
        assert_eq!(group([at(9, None, &[&[1, 2, 3]]), Unreachable, Unreachable]).need_for(1, |_| true), None);
        assert_eq!(group([at(9, Some(1), &[&[1]])]).need_for(1, |_| true), None);
    }

    #[test]
    fn a_leader_without_a_quorum_is_an_outage_although_a_learner_hears_it() {
        let lost = group([at(9, None, &[&[1, 7]]), at(3, Some(1), &[&[1]])]);
        assert!(lost.leader.is_none() && !lost.has_quorum());
        assert_mentions(
            lost.outage(),
            "(voter 7 was removed or replaced); run `revoqctl cluster recover-messages`",
        );
        assert_eq!(lost.most_complete().map(|replica| replica.node), Some(1));
        assert_mentions(group([empty(), empty()]).outage(), "no responding replica has a copy");
        let voter = || at(9, None, &[&[1, 2, 3]]);
        assert_mentions(group([voter(), voter(), RaftProgressReport::Unreachable]).outage(), "electing");
    }

    #[test]
    fn the_last_copy_cannot_be_removed() {
        let alone = group([at(9, Some(1), &[&[1]]), empty()]);
        assert_mentions(alone.risk_of_removing(&[1]), "r2 is not a voter yet");
        assert_eq!(alone.risk_of_removing(&[2]), None);
        assert_mentions(
            group([RaftProgressReport::Unreachable, empty()]).risk_of_removing(&[1]),
            "r1 is unreachable",
        );
        let voter = |index| at(index, Some(1), &[&[1, 2, 3]]);
        assert_mentions(group([voter(9), voter(9), voter(4)]).risk_of_removing(&[1]), "5 entries behind");
        let degraded = group([voter(9), voter(4), RaftProgressReport::Unreachable]);
        assert_eq!(degraded.risk_of_removing(&[3]), None);
        assert_mentions(degraded.risk_of_removing(&[2]), "r3 is unreachable");
    }
}
