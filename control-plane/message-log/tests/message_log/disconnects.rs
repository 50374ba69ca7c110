//! The last disconnect of a device.

use minicbor::Decode;
use revoq_credentials::Cause;
use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::{
    ClaimCommand, Client, DetachCommand, DiscardTarget, Fingerprint, LogCommand, Outcome, Position,
    PurgeCredentialCommand, UpgradeRule, query,
};
use revoq_mqtt::QoS;

use crate::harness::{A, B, TestLog, claim, client, detach};
use crate::recording::{RecordingLog, names};

const ENABLE: LogCommand<'static> = LogCommand::Enable(UpgradeRule::LastDisconnects);

fn enabled_log() -> TestLog {
    let mut log = TestLog::new();
    log.apply_as_leader(ENABLE);
    log
}

fn connect_and_end(log: &mut TestLog, client: Client<'_>, expiry_s: u32, reason: &str, detail: Option<&str>) {
    let session = log.claim(A, ClaimCommand { client, expiry_s, ..claim("") });
    let end = DetachCommand { expiry_s, reason: Some(reason), detail, ..detach(client, &session) };
    assert_eq!(log.request(A, LogCommand::Detach(end)), Outcome::Done);
}

fn presence(log: &TestLog) -> query::DevicePresence {
    query::device_presence(&log.store, "t", "d").expect("the read succeeds")
}

fn last(log: &TestLog) -> query::LastDisconnect {
    presence(log).last_disconnect.expect("the device has disconnected")
}

#[test]
fn a_disconnect_outlasts_its_session_but_not_its_tenant() {
    for expiry_s in [0, 100] {
        let mut log = enabled_log();
        let detail = format!("x{}", "ü".repeat(100));
        connect_and_end(&mut log, client("c"), expiry_s, "protocol_error", Some(&detail));
        let reason = "protocol_error".to_owned();
        let detail = detail[..119].to_owned();
        let expected = query::LastDisconnect { time: log.time, reason, detail, cause: None };
        assert_eq!(last(&log), expected);
        assert!(!presence(&log).is_connected);
        log.tick(200);
        assert_eq!((last(&log), log.session("c")), (expected, None));
        let tenant = DiscardTarget::Tenant { tenant: "t", until: Position(u64::MAX) };
        assert_eq!(log.apply_as_leader(LogCommand::Discard(tenant)), Outcome::Done);
        assert_eq!(log.tables("t"), "");
    }
}

#[test]
fn a_cause_is_stored_under_its_rule_and_recovered_from_the_text_before() {
    let mut log = enabled_log();
    let cause_after = |log: &mut TestLog, detail| {
        let session = log.claim(A, claim("c"));
        let cause = Some(Box::new(Cause::WildcardInTopic));
        let end = DetachCommand {
            reason: Some("protocol_error"),
            detail: Some(detail),
            cause,
            ..detach(client("c"), &session)
        };
        assert_eq!(log.request(A, LogCommand::Detach(end)), Outcome::Done);
        last(log).cause
    };
    let too_large = "the packet exceeds the maximum packet size";
    assert_eq!(cause_after(&mut log, too_large), Some(Cause::PacketTooLarge));
    assert_eq!(cause_after(&mut log, "reworded"), None);
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::StoredCauses));
    assert_eq!(cause_after(&mut log, too_large), Some(Cause::WildcardInTopic));
}

#[test]
fn the_log_records_the_disconnects_that_no_node_reports() {
    for expiry_s in [0, 100] {
        let mut log = enabled_log();
        let fingerprint = Fingerprint([7; 32]);
        let connect = || ClaimCommand { expiry_s, fingerprints: vec![fingerprint], ..claim("c") };
        log.claim(A, connect());
        log.claim(B, connect());
        assert!(presence(&log).is_connected);
        assert_eq!(last(&log).reason, "taken_over");
        log.apply_as_leader(LogCommand::ProcessLost(B));
        assert_eq!(last(&log).reason, "node_lost");
        let number = log.claim(A, connect()).number;
        let session = DiscardTarget::Session { client: client("c"), number, disconnects: true };
        log.apply_as_leader(LogCommand::Discard(session));
        assert_eq!(last(&log).reason, "ordered");
        log.claim(A, connect());
        let purge = PurgeCredentialCommand { fingerprint, revision: 0, publishes_wills: true };
        log.apply_as_leader(LogCommand::Purge(purge));
        assert_eq!(last(&log).reason, "denied");
    }
}

#[test]
fn a_recovered_connection_has_not_disconnected() {
    let mut log = enabled_log();
    let session = log.claim(B, claim("c"));
    log.apply_as_leader(LogCommand::ProcessLost(B));
    log.request(B, LogCommand::Reattach { client: client("c"), claim: session.claim });
    assert_eq!(presence(&log).last_disconnect, None);
}

#[test]
fn the_latest_disconnect_wins_even_within_a_millisecond() {
    let mut log = enabled_log();
    connect_and_end(&mut log, client("a"), 100, "protocol_error", None);
    connect_and_end(&mut log, client("b"), 0, "connection_lost", None);
    assert_eq!(presence(&log).persistent_clients, ["a"]);
    assert_eq!(last(&log).reason, "connection_lost");
    log.tick(200);
    assert_eq!(last(&log).reason, "connection_lost");
    connect_and_end(&mut log, client("a"), 100, "client_disconnect", None);
    log.tick(200);
    assert_eq!(last(&log).reason, "client_disconnect");
}

#[test]
fn anonymous_clients_and_other_devices_do_not_count() {
    let mut log = enabled_log();
    connect_and_end(&mut log, Client { device: "", ..client("c") }, 0, "connection_lost", None);
    assert_eq!(log.tables("t"), "A");
    connect_and_end(&mut log, Client { device: "d2", ..client("c") }, 100, "connection_lost", None);
    assert_eq!(presence(&log), query::DevicePresence::default());
}

#[test]
fn nothing_is_stored_before_the_rule() {
    let [mut log, other] = ["one", "other"].map(|text| {
        let mut log = TestLog::new();
        connect_and_end(&mut log, client("a"), 0, text, Some(text));
        connect_and_end(&mut log, client("b"), 100, text, Some(text));
        log
    });
    assert!(log.store.rows().eq(other.store.rows()));
    let expected = query::LastDisconnect {
        time: log.time,
        reason: "unknown".to_owned(),
        detail: String::new(),
        cause: None,
    };
    assert_eq!(last(&log), expected);
    log.apply_as_leader(ENABLE);
    log.tick(200);
    assert_eq!(last(&log), expected);
}

#[test]
fn a_session_that_expires_with_messages_is_recorded_until_its_interval_grows() {
    let expired = |log: &TestLog| query::expired_session(&log.store, "t", "d").expect("the read succeeds");
    for (is_enabled, messages, expected) in
        [(false, 2, None), (true, 0, None), (true, 2, Some((2, false))), (true, 40, Some((32, true)))]
    {
        let mut log = enabled_log();
        if is_enabled {
            log.apply_as_leader(LogCommand::Enable(UpgradeRule::DeviceOversight));
        }
        let session = log.subscriber("c", "a", QoS::AtLeastOnce);
        log.request(A, LogCommand::Detach(detach(client("c"), &session)));
        for _ in 0..messages {
            log.publish("a", "x");
        }
        log.tick(200);
        log.claim(A, claim("c"));
        assert_eq!(expired(&log).map(|found| (found.messages, found.has_more)), expected);
        log.claim(A, ClaimCommand { expiry_s: 1_000, ..claim("c") });
        assert_eq!(expired(&log), None);
    }
}

#[test]
fn a_decoder_without_the_detail_skips_it() {
    #[derive(Decode)]
    struct ReleasedDetach {
        #[n(6)]
        reason: Option<String>,
    }
    let session = TestLog::new().claim(A, claim("c"));
    let end = DetachCommand { reason: Some("r"), detail: Some("d"), ..detach(client("c"), &session) };
    let (released, next): (ReleasedDetach, u8) =
        minicbor::decode(&revoq_rows::encode(&(end, 7_u8))).expect("the command is valid");
    assert_eq!((released.reason.as_deref(), next), (Some("r"), 7));
}

#[test]
fn a_reconnect_accesses_no_further_row() {
    let [before, after] = [LogCommand::Tick, ENABLE].map(|command| {
        let mut log = RecordingLog::new(QueueOverflowPolicy::DropOldest, 1 << 30);
        let ids = names("c", 150);
        log.log.apply_as_leader(command);
        let sessions = log.connect(&ids);
        let ends = ids.iter().zip(&sessions).map(|(id, of)| LogCommand::Detach(detach(client(id), of)));
        log.send(&ends.collect::<Vec<_>>());
        log.connect(&ids);
        assert_eq!(presence(&log.log).persistent_clients.len(), 100);
        let accesses = log.accesses.take();
        (accesses.reads, accesses.scans, accesses.writes)
    });
    assert_eq!(before, after);
}
