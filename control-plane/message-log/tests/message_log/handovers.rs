//! The order between two connections of one client.

use std::time::Duration;

use revoq_message_log::leader::LogLeader;
use revoq_message_log::{
    ClaimCommand, DetachCommand, Effect, FrameDecoder, InFlightMessage, LeaderToNode, LogCommand, Outcome,
    Position, PublishCommand, TAKEOVERS_MAX, Takeover, UpgradeRule, WillDecision, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;
use crate::leases::row;

/// The leader of a log, and its state.
struct TestLeader {
    log: TestLog,
    state: LogLeader,
    now: Duration,
}

impl TestLeader {
    fn new() -> TestLeader {
        let log = TestLog::new();
        let mut state =
            LogLeader::new(Duration::ZERO, 1, log.index, Duration::from_secs(10), [A, B].map(row));
        [A, B].iter().for_each(|process| state.open(Duration::ZERO, *process));
        TestLeader { log, state, now: Duration::ZERO }
    }

    /// Applies a command from a process.
    fn apply_node_command(&mut self, from: revoq_message_log::Process, number: u64, command: LogCommand<'_>) {
        let entry = self.log.entry(&[(Some(from), number, &encoded(&[command]))]);
        let effects = self.log.apply(&entry);
        self.state.handle_applied(self.now, self.log.index, &effects);
    }

    /// Applies a leader command.
    fn apply_leader_command(&mut self, command: LogCommand<'_>) {
        let entry = self.log.entry(&[(None, 1, &encoded(&[command]))]);
        let effects = self.log.apply(&entry);
        self.state.handle_applied(self.now, self.log.index, &effects);
    }

    /// Advances the time, and applies the leader's own commands.
    fn run_until(&mut self, end_ms: u64) {
        while self.now < Duration::from_millis(end_ms) {
            self.now += Duration::from_millis(1);
            self.state.handle_timeout(self.now);
            if let Some(entry) = self.state.next_entry(self.log.time, self.log.limits) {
                let effects = self.log.apply(&entry.into());
                self.state.handle_applied(self.now, self.log.index, &effects);
                self.state.handle_entry_completed(self.now);
            }
        }
    }

    /// Enables the rules up to [`UpgradeRule::Ordering`].
    fn with_ordering() -> TestLeader {
        let mut leader = TestLeader::new();

        for rule in [UpgradeRule::AuthorizeWills, UpgradeRule::Ordering] {
            leader.apply_leader_command(LogCommand::Enable(rule));
        }
        leader
    }

    /// Returns the position of the only will that is not confirmed.
    fn unconfirmed_will(&self) -> Position {
        let wills = query::unconfirmed_wills(&self.log.store, 10).expect("the read succeeds");
        assert_eq!(wills.len(), 1);
        wills[0].position
    }

    /// A client whose node is lost reconnects to node B while its will is pending.
    fn reconnect_with_pending_will(&mut self) -> Position {
        let will_bytes = will_message();
        self.apply_leader_command(LogCommand::Enable(UpgradeRule::AuthorizeWills));
        self.apply_node_command(
            A,
            1,
            LogCommand::Claim(ClaimCommand { will: will(&will_bytes, 0), ..claim("c") }),
        );
        self.apply_leader_command(LogCommand::ProcessLost(A));
        self.apply_node_command(B, 1, LogCommand::Claim(claim("c")));
        query::pending_wills(&self.log.store, Position::START).expect("the read succeeds")[0].position
    }

    /// Returns the position as of which node B must read the claimed session, or `None` if it has received no
    /// response.
    fn claim_response(&mut self) -> Option<Position> {
        let mut claim_response = None;
        while let Some(frame) = self.state.take_frame(B.node) {
            let mut items = FrameDecoder::new(&frame);
            while let Some(item) = items.take::<LeaderToNode<'_>>().expect("items") {
                if let LeaderToNode::Response { position, outcome: Outcome::Claimed { .. }, .. } = item {
                    claim_response = Some(position);
                }
            }
        }
        claim_response
    }

    /// A client with a session on node A connects to node B.
    fn move_client(&mut self) -> LogCommand<'static> {
        self.apply_node_command(A, 1, LogCommand::Claim(claim("c")));
        let claim_there = Position::new(self.log.index, 0);
        self.apply_node_command(B, 1, LogCommand::Claim(claim("c")));
        let session = revoq_message_log::Session { tenant: "t", number: claim_there, claim: claim_there };
        LogCommand::Detach(detach(client("c"), &session))
    }
}

#[test]
fn a_claim_is_answered_after_the_final_report_of_the_previous_node() {
    let mut leader = TestLeader::new();
    let final_report = leader.move_client();
    assert_eq!(leader.claim_response(), None);
    leader.apply_node_command(A, 2, final_report);
    let claim_response = leader.claim_response().expect("the previous node has sent its final report");
    assert_eq!(claim_response.index(), leader.log.index, "the read position includes the final report");
}

#[test]
fn a_handover_times_out_without_a_final_report() {
    for mut leader in [TestLeader::new(), TestLeader::with_ordering()] {
        leader.move_client();
        assert!(leader.state.next_timeout().is_some_and(|due| due <= Duration::from_millis(250)));
        leader.run_until(249);
        assert_eq!(leader.claim_response(), None);
        leader.run_until(250);
        assert!(leader.claim_response().is_some());
        assert_eq!([(); 2].map(|()| leader.state.take_takeover_timeouts()), [1, 0]);
    }
}

#[test]
fn a_handover_waits_longer_for_a_node_that_is_responsive() {
    let mut leader = TestLeader::with_ordering();
    leader.move_client();
    leader
        .state
        .handle_frame(Duration::from_millis(100), A.node, &Vec::new().into())
        .expect("the frame is valid");
    leader.run_until(999);
    assert_eq!(leader.claim_response(), None);
    leader.run_until(1_000);
    assert!(leader.claim_response().is_some());
}

#[test]
fn a_handover_does_not_wait_for_a_node_whose_stream_ended_long_ago() {
    let mut leader = TestLeader::with_ordering();
    leader.state.close(Duration::ZERO, A.node);
    leader.run_until(1_000);
    leader.move_client();
    leader.run_until(1_001);
    assert!(leader.claim_response().is_some());
}

#[test]
fn a_handover_does_not_wait_for_a_node_that_has_stopped() {
    let mut leader = TestLeader::with_ordering();
    leader.run_until(1_000);
    leader.state.close(leader.now, A.node);
    leader.state.handle_nodes(leader.now, [row(B)]);
    leader.move_client();
    leader.run_until(1_001);
    assert!(leader.claim_response().is_some());
}

#[test]
fn a_claim_is_answered_after_the_will_of_a_silent_node_has_reached_every_node() {
    let mut leader = TestLeader::with_ordering();
    let will_bytes = message("w", QoS::AtLeastOnce, true, "gone");
    let first = ClaimCommand { will: will(&will_bytes, 0), expiry_s: 0, ..claim("c") };
    leader.apply_node_command(A, 1, LogCommand::Claim(first));
    leader.apply_node_command(B, 1, LogCommand::Claim(claim("c")));
    leader.run_until(250);
    assert_eq!(leader.claim_response(), None, "the will is not authorized yet");
    let will =
        query::pending_wills(&leader.log.store, Position::START).expect("the read succeeds")[0].position;
    leader.apply_leader_command(LogCommand::DecideWills(vec![WillDecision {
        will,
        is_authorized: true,
        presented: None,
    }]));
    assert_eq!(leader.claim_response(), None, "the will is not confirmed yet");
    leader.apply_node_command(B, 2, LogCommand::ConfirmWill(leader.unconfirmed_will()));
    assert!(leader.claim_response().is_some());
    assert!(!leader.log.tables("t").contains('H'), "no step remains");
}

fn ordered_log() -> TestLog {
    let mut log = TestLog::new();
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::AuthorizeWills));
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Ordering));
    log
}

/// The client has rejected the message in PUBREC, and reconnects before its old node has reported that.
#[test]
fn a_final_report_ends_a_qos_2_exchange_unless_the_handover_has_timed_out() {
    for (delay_ms, remaining) in [(0, ""), (250, "rejected")] {
        let mut leader = TestLeader::with_ordering();
        let session = leader.log.claim(A, claim("c"));
        leader.log.subscribe(session, "a", QoS::ExactlyOnce);
        leader.log.publish("a", "rejected");
        let position = leader.log.queued(&session)[0].position;
        let exchange = InFlightMessage { packet_id: 1, message: Some(position), is_at_least_once: false };
        leader.log.request(A, LogCommand::Sent { session, exchanges: vec![exchange] });
        leader.apply_node_command(B, 1, LogCommand::Claim(claim("c")));
        leader.run_until(delay_ms);
        let floor = Position::START;
        let finished = vec![position];
        let completed = vec![1];
        leader.log.request(A, LogCommand::Progress { session, floor, finished, completed });
        let resumed = leader.log.resume_state(&session);
        assert_eq!(resumed.exchanges.is_empty(), remaining.is_empty());
        assert_eq!(leader.log.read(&session), remaining);
    }
}

#[test]
fn a_late_claim_yields_to_a_newer_connection() {
    let mut log = ordered_log();
    let known = Position::end_of(log.index);
    let newer = log.claim(B, claim("c"));
    let late = |known| LogCommand::Claim(ClaimCommand { yields_after: Some(known), ..claim("c") });
    assert_eq!(log.request(A, late(known)), Outcome::Contested);
    assert_eq!(log.effects, [], "the newer connection is not taken over");
    assert!(matches!(log.request(A, late(newer.claim)), Outcome::Claimed { is_present: true, .. }));
}

#[test]
fn a_retained_message_is_accepted_until_its_connection_has_ended() {
    let mut log = ordered_log();
    let message = message("state", QoS::AtLeastOnce, true, "late");
    let clean = || ClaimCommand { expiry_s: 0, ..claim("c") };
    let end = |session| LogCommand::Detach(DetachCommand { expiry_s: 0, ..detach(client("c"), session) });
    let first = log.claim(A, clean());
    let publish = || {
        let groups = Vec::new();
        let claimant = Some((client("c"), first.claim));
        LogCommand::Publish(PublishCommand { groups, claimant, ..plain_publish(&message) })
    };
    let second = log.claim(B, clean());
    assert_eq!(log.request(A, publish()), Outcome::Published(false), "the takeover is in progress");
    log.request(A, end(&first));
    assert_eq!(log.request(A, publish()), Outcome::TakenOver);
    log.request(B, end(&second));
    assert_eq!(log.request(A, publish()), Outcome::TakenOver, "the later connection has ended too");
}

#[test]
fn a_claim_is_answered_after_the_pending_will_of_its_client_is_decided() {
    for is_authorized in [true, false] {
        let mut leader = TestLeader::new();
        let will = leader.reconnect_with_pending_will();
        assert_eq!(leader.claim_response(), None);
        leader.apply_node_command(B, 1, LogCommand::Claim(claim("c")));
        assert_eq!(leader.claim_response(), None, "a resent claim is held too");
        leader.apply_node_command(B, 2, LogCommand::Claim(claim("other")));
        assert!(leader.claim_response().is_some(), "other clients do not wait");
        leader.apply_leader_command(LogCommand::DecideWills(vec![WillDecision {
            will,
            is_authorized,
            presented: None,
        }]));
        assert!(leader.claim_response().is_some());
    }
}

#[test]
fn a_claim_that_waits_for_a_will_is_answered_when_it_is_taken_over() {
    let mut leader = TestLeader::new();
    leader.reconnect_with_pending_will();
    leader.apply_node_command(A, 2, LogCommand::Claim(claim("c")));
    assert!(leader.claim_response().is_some());
}

#[test]
fn a_retransmission_is_not_stored_again_while_a_clean_start_takes_over() {
    let mut log = ordered_log();
    let subscriber = log.claim(A, claim("subscriber"));
    let session = log.claim(A, claim("c"));
    log.subscribe(subscriber, "a", QoS::ExactlyOnce);
    let messages = ["first", "second"].map(|payload| message("a", QoS::ExactlyOnce, false, payload));
    let publish = |packet_id: u16| {
        let session = Some(session);
        let message = &messages[usize::from(packet_id) - 1];
        LogCommand::Publish(PublishCommand { session, packet_id, ..plain_publish(message) })
    };
    log.request(A, publish(1));
    log.claim(B, ClaimCommand { clean_start: true, ..claim("c") });
    log.send(A, &[publish(1), publish(2)]);
    assert_eq!(log.read(&subscriber), "first second");
}

#[test]
fn more_takeovers_than_fit_in_one_command_all_time_out() {
    let mut leader = TestLeader::with_ordering();
    let count = 2 * TAKEOVERS_MAX as u64 + 1;
    let will_bytes = will_message();
    for node in [A, B] {
        for number in 1..=count {
            let id = format!("c{number}");
            let claim = if node == A {
                ClaimCommand { will: will(&will_bytes, 0), ..claim(&id) }
            } else {
                claim(&id)
            };
            leader.apply_node_command(node, number, LogCommand::Claim(claim));
        }
    }
    let fired =
        |leader: &TestLeader| query::pending_wills(&leader.log.store, Position::START).expect("a read").len();
    assert_eq!(fired(&leader), 0);
    leader.run_until(260);
    assert_eq!(fired(&leader) as u64, count);
}

#[test]
fn a_command_with_too_many_takeovers_is_rejected() {
    let mut log = ordered_log();
    let first = log.claim(A, claim("c"));
    let entry = log.entry(&[(Some(B), 1, &encoded(&[LogCommand::Claim(claim("c"))]))]);
    let key = log.apply(&entry).into_iter().find_map(|effect| match effect {
        Effect::HandoverPending(client) => Some(client),
        _ => None,
    });
    let takeover = Takeover { client: key.expect("a takeover"), claim: first.claim };
    for (count, outcome) in [(TAKEOVERS_MAX, Outcome::Done), (TAKEOVERS_MAX + 1, Outcome::Unknown)] {
        assert_eq!(log.apply_as_leader(LogCommand::EndTakeovers(vec![takeover.clone(); count])), outcome);
    }
}
