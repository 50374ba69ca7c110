//! The leader's response to a claim while the client's old connection is still open on another node.

use std::time::Duration;

use revoq_message_log::leader::LogLeader;
use revoq_message_log::{
    ClaimCommand, FrameDecoder, LeaderToNode, LogCommand, Outcome, Position, UpgradeRule, WillDecision, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;

/// The leader of a log, and its state.
struct TestLeader {
    log: TestLog,
    state: LogLeader,
    now: Duration,
}

impl TestLeader {
    fn new() -> TestLeader {
        let log = TestLog::new();
        let mut state = LogLeader::new(Duration::ZERO, 1, log.index, Duration::from_secs(10));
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

    /// A client whose node is lost reconnects to node B while its will is pending.
    fn reconnect_with_pending_will(&mut self) -> Position {
        let will_bytes = message("w", QoS::AtLeastOnce, false, "gone");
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
    let mut leader = TestLeader::new();
    leader.move_client();
    let timeout = Duration::from_millis(250);
    assert!(leader.state.next_timeout().is_some_and(|due| due <= timeout));
    leader.state.handle_timeout(timeout);
    assert!(leader.claim_response().is_some());
}

#[test]
fn a_handover_does_not_wait_for_a_node_whose_stream_has_ended() {
    for is_before in [true, false] {
        let mut leader = TestLeader::new();
        if is_before {
            leader.state.close(Duration::ZERO, A.node);
        }
        leader.move_client();
        if !is_before {
            assert_eq!(leader.claim_response(), None);
            leader.state.close(Duration::ZERO, A.node);
        }
        assert!(leader.claim_response().is_some(), "the stream ended before the claim: {is_before}");
    }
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
        leader.apply_leader_command(LogCommand::DecideWills(vec![WillDecision { will, is_authorized }]));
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
