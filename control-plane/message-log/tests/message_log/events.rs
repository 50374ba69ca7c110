//! Events, and their order among wills and the responses to claims.

use std::collections::BTreeMap;

use proptest::prelude::*;
use revoq_message_log::events::{EVENTS_MAX, EventBody, RaisedFinding, TenantEvent};
use revoq_message_log::webhook::{WebhookCommand, WebhookId};
use revoq_message_log::{
    ClaimCommand, Client, ConnectionOrigin, DetachCommand, Effect, Fingerprint, LogCommand, Outcome,
    Position, Process, PurgeCredentialCommand, Session, UpgradeRule, WillDecision, query,
};
use revoq_mqtt::QoS;
use serde_json::Value;

use crate::harness::{A, B, TestLog, claim, client, decoded, detach, encoded, message, payload, will};

const KEY: Fingerprint = Fingerprint([7; 32]);
const PURGE: LogCommand<'_> =
    LogCommand::Purge(PurgeCredentialCommand { fingerprint: KEY, revision: 0, publishes_wills: true });

fn log_with_events(tenant: &str) -> TestLog {
    let mut log = TestLog::new();
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::AuthorizeWills));
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::Ordering));
    log.apply_as_leader(LogCommand::SetEvents { tenant, is_enabled: Some(true) });
    log
}

fn unconfirmed(log: &TestLog) -> Vec<query::UnconfirmedWill> {
    query::unconfirmed_wills(&log.store, 1000).expect("the read succeeds")
}

/// Confirms what is published, as a broker node does, and returns it.
fn confirm(log: &mut TestLog) -> Vec<Value> {
    let published = unconfirmed(log);
    log.send(A, &published.iter().map(|of| LogCommand::ConfirmWill(of.position)).collect::<Vec<_>>());
    published.iter().map(|of| serde_json::from_str(&payload(&of.message)).expect("JSON")).collect()
}

fn reasons(log: &mut TestLog) -> String {
    confirm(log).iter().filter_map(|event| event["reason"].as_str()).collect::<Vec<_>>().join(" ")
}

fn authorize_wills(log: &mut TestLog) {
    let pending = query::pending_wills(&log.store, Position::START).expect("the read succeeds");
    let decisions =
        pending.iter().map(|will| WillDecision { will: will.position, is_authorized: true, presented: None });
    log.apply_as_leader(LogCommand::DecideWills(decisions.collect()));
}

fn connect_with_will(log: &mut TestLog, from: Process, expiry_s: u32) -> Session<'static> {
    let last = message("w", QoS::AtLeastOnce, false, r#"{"reason":"will"}"#);
    let command = ClaimCommand { will: will(&last, 0), fingerprints: vec![KEY], expiry_s, ..claim("c") };
    let Session { number, claim, .. } = log.claim(from, command);
    Session { tenant: "t", number, claim }
}

fn end(log: &mut TestLog, from: Process, session: &Session<'_>, reason: &str) {
    log.request(
        from,
        LogCommand::Detach(DetachCommand { reason: Some(reason), ..detach(client("c"), session) }),
    );
}

/// Replicas of different releases must write the same bytes.
#[test]
fn the_topic_and_payload_are_stable_for_any_names() {
    let mut log = log_with_events("t");
    for device in ["a+#%ü", ""] {
        log.claim(A, ClaimCommand { client: Client { device, ..client("/+#\"\\\n") }, ..claim("c") });
    }
    let [named, anonymous] = &unconfirmed(&log)[..] else { panic!("expected two events") };
    assert_eq!(decoded(&named.message).topic().as_str(), "$revoq/events/presence/a%2B%23%25ü/connected");
    let expected = concat!(
        r#"{"type":"presence.connected","device":"a+#%ü","client_id":"/+#\"\\\n","connection":24576,"#,
        r#""reason":"new_session","tenant":"t","time":"1970-01-01T00:16:40.000Z","sequence":24577}"#
    );
    assert_eq!(payload(&named.message), expected);
    assert_eq!(decoded(&anonymous.message).topic().as_str(), "$revoq/events/presence//connected");
    assert!(payload(&anonymous.message).contains(r#""device":null"#));
}

#[test]
fn each_event_has_the_origin_of_its_own_connection_once_every_replica_supports_that() {
    let mut log = log_with_events("t");
    let from = |node: &str| {
        let origin = Some(ConnectionOrigin { node: node.to_owned(), address: Some(format!("{node}:1")) });
        ClaimCommand { origin, ..claim("c") }
    };
    let early = log.claim(A, from("a"));
    assert_eq!(confirm(&mut log)[0].get("node"), None);
    log.apply_as_leader(LogCommand::Enable(UpgradeRule::CompleteDelivery));
    log.claim(B, from("b"));
    end(&mut log, A, &early, "taken_over");
    let events = confirm(&mut log);
    assert!(events[0].get("node").is_none() && events[1]["node"] == "b", "{events:?}");
    log.apply_as_leader(LogCommand::ProcessLost(B));
    assert_eq!(confirm(&mut log)[0]["address"], "b:1");
}

#[test]
fn a_claim_is_answered_after_its_event_even_if_it_is_resent() {
    let mut log = log_with_events("t");
    let entry = log.entry(&[(Some(A), 1, &encoded(&[LogCommand::Claim(claim("c"))]))]);
    let effects = log.apply(&entry);
    let [Effect::HandoverPending(_), Effect::Answer { .. }, Effect::Will { position, .. }] = effects[..]
    else {
        panic!("{effects:?}")
    };
    assert!(matches!(log.apply(&entry)[..], [Effect::HandoverPending(_), Effect::Answer { .. }]));
    let entry = log.entry(&[(Some(A), 2, &encoded(&[LogCommand::ConfirmWill(position)]))]);
    assert!(matches!(log.apply(&entry)[0], Effect::HandoverEnded(_)));
}

#[test]
fn a_takeover_publishes_the_will_then_the_end_then_the_start() {
    let mut log = log_with_events("t");
    let first = connect_with_will(&mut log, A, 100);
    assert_eq!(reasons(&mut log), "new_session");
    log.claim(B, claim("c"));
    assert_eq!(reasons(&mut log), "", "the previous node may still have messages");
    end(&mut log, A, &first, "connection_lost");
    assert_eq!(reasons(&mut log), "", "the will is undecided");
    authorize_wills(&mut log);
    assert_eq!(reasons(&mut log), "will");
    assert_eq!(reasons(&mut log), "connection_lost resumed");
    end(&mut log, A, &first, "late");
    assert_eq!(reasons(&mut log), "");
}

#[test]
fn a_flapping_client_has_at_most_two_waiting_events() {
    let mut log = log_with_events("t");
    (0..50).for_each(|_| _ = log.claim(A, claim("c")));
    log.tick(2);
    assert_eq!(reasons(&mut log), "new_session");
    assert_eq!(reasons(&mut log), "taken_over resumed");
}

#[test]
fn a_lost_node_and_a_purge_end_a_connection_once() {
    let mut log = log_with_events("");
    let session = log.claim(B, ClaimCommand { fingerprints: vec![KEY], ..claim("c") });
    assert_eq!(reasons(&mut log), "new_session");
    log.apply_as_leader(LogCommand::ProcessLost(B));
    assert_eq!(reasons(&mut log), "node_lost");
    log.request(B, LogCommand::Reattach { client: client("c"), claim: session.claim });
    assert_eq!(reasons(&mut log), "node_recovered");
    log.apply_as_leader(PURGE);
    assert_eq!(reasons(&mut log), "denied");
    end(&mut log, B, &session, "denied");
    assert_eq!(reasons(&mut log), "");
}

#[test]
fn a_tenant_without_events_has_no_extra_rows_and_no_wait() {
    let mut overridden = log_with_events("");
    overridden.apply_as_leader(LogCommand::SetEvents { tenant: "t", is_enabled: Some(false) });
    for mut log in [log_with_events("other"), overridden] {
        let entry = log.entry(&[(Some(A), 1, &encoded(&[LogCommand::Claim(claim("c"))]))]);
        assert!(matches!(log.apply(&entry)[..], [Effect::Answer { .. }]));
        assert_eq!(log.tables("t"), "APS");
    }
}

#[test]
fn events_that_do_not_fit_in_their_entry_follow_with_a_tick() {
    let mut log = log_with_events("t");
    let ids = (0..2100).map(|n| n.to_string()).collect::<Vec<_>>();
    let claims = ids.iter().map(|id| LogCommand::Claim(ClaimCommand { expiry_s: 0, ..claim(id) }));
    assert_eq!(log.send(A, &claims.collect::<Vec<_>>()).len(), ids.len());
    assert_eq!(log.wills().len(), 4096 - ids.len());
    assert_eq!(log.apply_as_leader(LogCommand::Tick), Outcome::Done);
    assert_eq!(log.wills().len(), 2 * ids.len() - 4096);
}

#[test]
fn findings_reach_the_subscribers_and_webhooks_of_tenants_with_events() {
    let mut log = log_with_events("t");
    let topic = "$revoq/events/finding/flapping";
    let session = log.subscriber("c", topic, QoS::AtLeastOnce);
    let id = WebhookId { tenant: "t".to_owned(), revision: 1 };
    log.apply_as_leader(LogCommand::Webhook(WebhookCommand::Subscribe(id.clone(), topic.to_owned())));
    let finding = |tenant: &str| {
        let kind = "flapping".to_owned();
        let device = Some("d".to_owned());
        let evidence = "e".to_owned();
        let body = EventBody::Finding(RaisedFinding { kind, device, client_id: None, evidence });
        TenantEvent { tenant: tenant.to_owned(), time: 0, body }
    };
    let too_many = LogCommand::PublishFindings(vec![finding("t"); EVENTS_MAX + 1]);
    assert_eq!(log.apply_as_leader(too_many), Outcome::Unknown);
    log.apply_as_leader(LogCommand::PublishFindings(vec![finding("other"), finding(""), finding("t")]));

    let queued = log.read(&session);
    let start = r#"{"type":"finding.raised","kind":"flapping","device":"d","client_id":null,"evidence":"e","#;
    assert!(queued.starts_with(start), "{queued}");
    assert_eq!(log.wills(), [queued]);
    let webhook = query::webhooks::subscription(&log.store, &id).expect("reads").expect("is subscribed");
    assert_eq!(query::webhooks::measure(&log.store, &webhook).expect("reads").messages, 1);
}

/// Runs steps of one client's life. Returns its events, and its claim if it is connected at the end.
fn run(steps: &[(u8, usize)]) -> (Vec<Value>, Option<u64>) {
    let mut log = log_with_events("t");
    let mut open = BTreeMap::new();
    let mut events = Vec::new();
    let settle = [(4, 0), (5, 0), (7, 0), (7, 0), (7, 0)];
    for &(step, slot) in steps.iter().chain(&settle) {
        let node = [A, B][slot % 2];
        match (step, open.get(&slot).copied()) {
            (0, _) => _ = open.insert(slot, connect_with_will(&mut log, node, [0, 100][slot / 2])),
            (1, Some(session)) => {
                open.remove(&slot);
                end(&mut log, node, &session, "connection_lost");
            }
            (2, Some(Session { claim, .. })) => {
                _ = log.request(node, LogCommand::Reattach { client: client("c"), claim });
            }
            (3, _) => _ = log.apply_as_leader(LogCommand::ProcessLost(node)),
            (4, _) => log.tick(2),
            (5, _) => authorize_wills(&mut log),
            (6, _) if slot == 0 => _ = log.apply_as_leader(PURGE),
            _ => events.extend(confirm(&mut log).into_iter().filter(|event| event["reason"] != "will")),
        }
    }
    assert!(!log.tables("t").contains(['E', 'H']), "a handover never ends");
    let session = log.session("c");
    (events, session.filter(|session| session.holder.is_some()).map(|session| session.claim.0))
}

proptest! {
    #[test]
    fn events_alternate_and_end_in_the_true_state(steps in prop::collection::vec((0..8_u8, 0..4_usize), 0..60)) {
        let (events, connected) = run(&steps);
        let mut online = None;
        for event in &events {
            let connection = event["connection"].as_u64();
            let is_start = event["type"] == "presence.connected";
            prop_assert_eq!(online, connection.filter(|_| !is_start));
            online = connection.filter(|_| is_start);
        }
        prop_assert_eq!(online, connected);
        prop_assert!(events.is_sorted_by_key(|event| event["connection"].as_u64()));
    }
}
