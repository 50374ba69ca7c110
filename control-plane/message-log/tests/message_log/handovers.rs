//! The leader's response to a claim while the client's old connection is still open on another node.

use std::time::Duration;

use revoq_message_log::leader::Desk;
use revoq_message_log::{Claim, Command, Down, Items, Outcome, Position, Rule, WillDecision, query};
use revoq_mqtt::QoS;

use crate::rig::*;

/// The leader of a log, and its state.
struct Leader {
    rig: Rig,
    desk: Desk,
    now: Duration,
}

impl Leader {
    fn new() -> Leader {
        let rig = Rig::new();
        let mut desk = Desk::new(Duration::ZERO, 1, rig.index, Duration::from_secs(10));
        [A, B].iter().for_each(|process| desk.open(Duration::ZERO, *process));
        Leader { rig, desk, now: Duration::ZERO }
    }

    /// Applies a command from a process.
    fn take(&mut self, from: revoq_message_log::Process, number: u64, command: Command<'_>) {
        let entry = self.rig.entry(&[(Some(from), number, &encoded(&[command]))]);
        let effects = self.rig.apply(&entry);
        self.desk.handle_applied(self.now, self.rig.index, &effects);
    }

    /// Applies a leader command.
    fn lead(&mut self, command: Command<'_>) {
        let entry = self.rig.entry(&[(None, 1, &encoded(&[command]))]);
        let effects = self.rig.apply(&entry);
        self.desk.handle_applied(self.now, self.rig.index, &effects);
    }

    /// A client whose node is lost reconnects to node B while its will is pending.
    fn return_behind_will(&mut self) -> Position {
        let words = message("w", QoS::AtLeastOnce, false, "gone");
        self.lead(Command::Enable(Rule::AuthorizeWills));
        self.take(A, 1, Command::Claim(Claim { will: will(&words, 0), ..claim("c") }));
        self.lead(Command::Lost(A));
        self.take(B, 1, Command::Claim(claim("c")));
        query::pending_wills(&self.rig.store, Position::START).expect("the read succeeds")[0].position
    }

    /// Returns the position as of which node B must read the claimed session, or `None` if it has received no
    /// response.
    fn told(&mut self) -> Option<Position> {
        let mut told = None;
        while let Some(frame) = self.desk.take_frame(B.node) {
            let mut items = Items::new(&frame);
            while let Some(item) = items.take::<Down<'_>>().expect("items") {
                if let Down::Answer { position, outcome: Outcome::Claimed { .. }, .. } = item {
                    told = Some(position);
                }
            }
        }
        told
    }

    /// A client with a session on node A connects to node B.
    fn move_client(&mut self) -> Command<'static> {
        self.take(A, 1, Command::Claim(claim("c")));
        let claim_there = Position::new(self.rig.index, 0);
        self.take(B, 1, Command::Claim(claim("c")));
        let session = revoq_message_log::Session { tenant: "t", number: claim_there, claim: claim_there };
        Command::Detach(detach(client("c"), &session))
    }
}

#[test]
fn a_claim_is_answered_after_the_final_report_of_the_previous_node() {
    let mut leader = Leader::new();
    let last_word = leader.move_client();
    assert_eq!(leader.told(), None);
    leader.take(A, 2, last_word);
    let told = leader.told().expect("the previous node has sent its final report");
    assert_eq!(told.index(), leader.rig.index, "the read position includes the final report");
}

#[test]
fn a_handover_times_out_without_a_final_report() {
    let mut leader = Leader::new();
    leader.move_client();
    let patience = Duration::from_millis(250);
    assert!(leader.desk.next_timeout().is_some_and(|due| due <= patience));
    leader.desk.handle_timeout(patience);
    assert!(leader.told().is_some());
}

#[test]
fn a_handover_does_not_wait_for_a_node_whose_stream_has_ended() {
    for is_before in [true, false] {
        let mut leader = Leader::new();
        if is_before {
            leader.desk.close(Duration::ZERO, A.node);
        }
        leader.move_client();
        if !is_before {
            assert_eq!(leader.told(), None);
            leader.desk.close(Duration::ZERO, A.node);
        }
        assert!(leader.told().is_some(), "the stream ended before the claim: {is_before}");
    }
}

#[test]
fn a_claim_is_answered_after_the_pending_will_of_its_client_is_decided() {
    for is_authorized in [true, false] {
        let mut leader = Leader::new();
        let will = leader.return_behind_will();
        assert_eq!(leader.told(), None);
        leader.take(B, 1, Command::Claim(claim("c")));
        assert_eq!(leader.told(), None, "a resent claim is held too");
        leader.take(B, 2, Command::Claim(claim("other")));
        assert!(leader.told().is_some(), "other clients do not wait");
        leader.lead(Command::DecideWills(vec![WillDecision { will, is_authorized }]));
        assert!(leader.told().is_some());
    }
}

#[test]
fn a_claim_that_waits_for_a_will_is_answered_when_it_is_taken_over() {
    let mut leader = Leader::new();
    leader.return_behind_will();
    leader.take(A, 2, Command::Claim(claim("c")));
    assert!(leader.told().is_some());
}
