//! Compares the output in every format with `tests/rendering.txt`. `REVOQ_UPDATE=1` rewrites that file.
//! Review the diff, because scripts depend on this output.
use std::path::Path;

use revoq_admin::output::{OutputFormat, OutputPrinter};
use revoq_admin::view::{
    AuditEntry, Authority, Certificate, ClusterNodeView, ClusterStatusView, CredentialEvent,
    CredentialExplanation, Device, Fence, List, PersistentSession, Policy, PolicyStatement, PolicyTestResult,
    RetainedMessage, Session, SessionPurgeResult, Setting, Tabular, TransitionResult,
};
use revoq_proto::v1;

const TIME: u64 = 1_772_366_400_250;

/// The rendered output, with a heading for each section.
#[derive(Default)]
struct RenderedOutput(String);

impl RenderedOutput {
    fn add(&mut self, title: &str, print: impl Fn(&mut OutputPrinter<'_>)) {
        for format in [OutputFormat::Table, OutputFormat::Json, OutputFormat::Yaml] {
            let mut out = Vec::new();
            print(&mut OutputPrinter::new(&mut out, format));
            let text = String::from_utf8(out).expect("text");
            self.0.push_str(&format!("=== {title}, {format:?}\n{text}"));
        }
    }

    fn list<V: Tabular + Clone>(&mut self, title: &str, items: Vec<V>) {
        let list = List { revision: Some(17), items };
        self.add(title, |screen| screen.list(&list).expect("written to memory"));
    }

    fn one<V: Tabular>(&mut self, title: &str, view: &V) {
        self.add(title, |screen| screen.one(view).expect("written to memory"));
    }
}

fn certificate(state: v1::State, reason: v1::RevocationReason) -> Certificate {
    Certificate::from(v1::Certificate {
        id: "00112233445566778899aabbccddeeff".to_owned(),
        tenant: "default".to_owned(),
        device: "pump-7".to_owned(),
        authority: "factory".to_owned(),
        fingerprint: vec![0xab; 32].into(),
        serial: vec![1, 0].into(),
        issuer: vec![0x30, 0].into(),
        issuer_text: "CN=factory".to_owned(),
        subject_text: "CN=pump-7".to_owned(),
        not_before_ms: TIME,
        not_after_ms: TIME + 1_000,
        state: state.into(),
        reason: reason.into(),
        issued_ms: TIME,
        first_used_ms: 0,
        last_used_ms: TIME,
        revision: 12,
        der: vec![0x30, 0].into(),
        ..Default::default()
    })
}

/// Returns an active certificate whose device is suspended.
fn denied_by_device() -> Certificate {
    Certificate::from(v1::Certificate {
        id: "ffeeddccbbaa99887766554433221100".to_owned(),
        device: "pump-8".to_owned(),
        state: v1::State::Active.into(),
        denied_by: "device default/pump-8".to_owned(),
        effective_state: v1::State::Suspended.into(),
        ..Default::default()
    })
}

fn certificates(output: &mut RenderedOutput) {
    use v1::{RevocationReason as Reason, State};
    let active = certificate(State::Active, Reason::Unspecified);
    let revoked = certificate(State::Revoked, Reason::KeyCompromise);
    output.one("certificate", &revoked);
    output.list("certificates", vec![active.without_pem(), revoked.without_pem(), denied_by_device()]);
    output.list::<Certificate>("no certificates", Vec::new());
    let check = |subject: &str, finding: &str, passed| v1::explain_response::Check {
        subject: subject.to_owned(),
        finding: finding.to_owned(),
        passed,
    };
    let explanation = CredentialExplanation::from(v1::ExplainResponse {
        allowed: false,
        checks: vec![check("tenant default", "active", true), check("device pump-7", "suspended", false)],
        revision: 17,
    });
    output.list("checks", explanation.checks.clone());
}

fn transitions(output: &mut RenderedOutput) {
    let count = |node, sessions| v1::SessionCount {
        node,
        node_name: format!("broker-{node}"),
        sessions,
        ..Default::default()
    };
    let answer = v1::TransitionResponse {
        revision: 18,
        credentials: 2,
        unchanged: 1,
        sessions: vec![count(4, 1), count(5, 0)],
        ..Default::default()
    };
    let result = |dry_run, answer| {
        let selector = "device default/pump-7".to_owned();
        TransitionResult::new("suspend".to_owned(), selector, "credential", dry_run, answer)
    };
    let dry = result(true, answer.clone());
    output.add("dry run", |screen| screen.document_or_text(&dry, || dry.summary()).expect("written"));
    let kept = vec![v1::SessionCount { away: 1, waiting: 9, ..count(4, 1) }];
    let dry = result(true, v1::TransitionResponse { sessions: kept, ..answer.clone() });
    let dry = TransitionResult { transition: "revoke".to_owned(), ..dry };
    output.add("dry run that discards", |screen| {
        screen.document_or_text(&dry, || dry.summary()).expect("written");
    });
    let done = result(false, v1::TransitionResponse { sessions: Vec::new(), unchanged: 0, ..answer });
    output.add("transition", |screen| screen.document_or_text(&done, || done.summary()).expect("written"));
    let node = |node, state: v1::FenceState, until_ms| v1::FenceNode {
        node,
        name: format!("broker-{node}"),
        state: state.into(),
        sessions_cut: 3,
        gate_micros: 140,
        confirmed_micros: 1_900,
        until_ms,
        exited: false,
        declared_dead_by: String::new(),
    };
    let fence = Fence::from(v1::FenceUpdate {
        revision: 18,
        nodes: vec![
            node(4, v1::FenceState::Confirmed, 0),
            node(5, v1::FenceState::Fenced, TIME),
            node(6, v1::FenceState::Waiting, TIME),
            node(7, v1::FenceState::Unconfirmed, 0),
        ],
        complete: true,
    });
    assert!(!fence.effective && fence.unsettled() == 2);
    output.list("fence", fence.nodes);
}

#[test]
fn the_revision_of_an_unreachable_replica_is_unknown() {
    let replica = v1::NodeStatus { status: "unreachable".to_owned(), ..Default::default() };
    let status =
        ClusterStatusView::from(v1::ClusterStatusResponse { nodes: vec![replica], ..Default::default() });
    assert!(status.nodes[0].fields().contains(&("revision", "unknown".to_owned())));
}

fn cluster(output: &mut RenderedOutput) {
    let node = |node, kind: v1::NodeKind, status: &str| v1::NodeStatus {
        node,
        name: format!("node-{node}"),
        kind: kind.into(),
        address: if kind == v1::NodeKind::Replica { format!("10.0.0.{node}:9440") } else { String::new() },
        status: status.to_owned(),
        revision: 17,
        sessions: if kind == v1::NodeKind::Broker { 1_000 } else { 0 },
        joined_ms: TIME,
        lease_until_ms: 0,
        lacks: if node == 2 { vec!["linked-certificates".to_owned()] } else { Vec::new() },
        no_link_to: if node == 2 { vec![3] } else { Vec::new() },
        drained_ms: if node == 3 { TIME } else { 0 },
    };
    let status = ClusterStatusView::from(v1::ClusterStatusResponse {
        cluster: "north".to_owned(),
        leader: 1,
        revision: 17,
        nodes: vec![
            node(1, v1::NodeKind::Replica, "leader"),
            node(2, v1::NodeKind::Broker, "fresh"),
            node(3, v1::NodeKind::Broker, "fresh"),
        ],
        lease_ms: 5_000,
        tenants: 1,
        devices: 2,
        certificates: 3,
        denied: 1,
        node: 1,
        digest: vec![0xcd; 4].into(),
        warnings: vec!["a door is open: close it".to_owned()],
        features: vec!["another-feature".to_owned()],
        groups: vec![v1::GroupStatus {
            name: "messages".to_owned(),
            outage: "the message log has no quorum".to_owned(),
            replicas: vec![v1::group_status::Member {
                node: 1,
                name: "node-1".to_owned(),
                role: "follower".to_owned(),
                applied: Some(0),
                lag: Some(4),
            }],
            ..Default::default()
        }],
        safe_to_stop: false,
        expiry: Vec::new(),
        unsafe_to_stop_because: vec!["the message log has no leader".to_owned()],
    });
    output.one("cluster status", &status);
    output.list::<ClusterNodeView>("nodes", status.nodes);
    let setting = v1::Setting {
        key: "lease".to_owned(),
        value: "5s".to_owned(),
        default: "5s".to_owned(),
        description: "For how long a view may be used".to_owned(),
    };
    output.one("setting", &Setting::from(setting));
}

fn others(output: &mut RenderedOutput) {
    let label = v1::Label { key: "site".to_owned(), value: "berlin".to_owned() };
    let device = v1::Device {
        tenant: "default".to_owned(),
        name: "pump-7".to_owned(),
        labels: vec![label],
        state: v1::State::Active.into(),
        created_ms: TIME,
        certificates: 2,
        made_by: String::new(),
    };
    output.list("devices", vec![Device::from(device)]);
    let authority = v1::Authority {
        changed_revision: 0,
        issuers: Vec::new(),
        tenant: "default".to_owned(),
        name: "factory".to_owned(),
        state: v1::State::Active.into(),
        certificate: vec![0x30, 0].into(),
        fingerprint: vec![1; 32].into(),
        not_before_ms: TIME,
        not_after_ms: TIME,
        created_ms: TIME,
        signs: true,
        first_use: None,
    };
    let first_use = v1::FirstUse {
        needs_approval: true,
        device: "pump-${cn}".to_owned(),
        labels: vec![v1::Label { key: "site".to_owned(), value: "${dn.L}".to_owned() }],
        ..Default::default()
    };
    let external = v1::Authority { signs: false, first_use: Some(first_use), ..authority.clone() };
    output.one("authority", &Authority::from(authority));
    output.one("external authority", &Authority::from(external));
    // Clients choose their ids: an escape sequence must not reach the terminal.
    let session =
        v1::Session { client_id: "pump\u{1b}[2J\n".to_owned(), connected_ms: TIME, ..Default::default() };
    output.list("sessions", vec![Session::from(session)]);
    let entry = v1::AuditEntry { number: 1, actor: "alice".to_owned(), time_ms: TIME, ..Default::default() };
    output.list("audit", vec![AuditEntry::from(entry)]);
}

fn policies(output: &mut RenderedOutput) {
    use v1::policy_clients::{All, Clients, WithLabel};
    let clients = |clients| v1::PolicyClients { clients: Some(clients) };
    let label =
        clients(Clients::Label(WithLabel { key: "site".to_owned(), value: Some("north".to_owned()) }));
    let policy = v1::Policy {
        tenant: "default".to_owned(),
        name: "own-topics".to_owned(),
        text: "allow connect\nallow publish devices/${device}/#\n".to_owned(),
    };
    let listed = v1::list_policies_response::Listed {
        policy: Some(policy),
        clients: vec![label.clone(), clients(Clients::All(All {}))],
        clients_count: 2,
    };
    output.list("policies", vec![Policy::from(listed)]);
    let statement = |text: &str, filter: &str| v1::PolicyStatement {
        policy: "own-topics".to_owned(),
        clients: Some(label.clone()),
        text: text.to_owned(),
        filter: filter.to_owned(),
    };
    let statements = [
        statement("allow connect", ""),
        statement("allow publish devices/${device}/#", "devices/pump-7/#"),
        statement("allow publish ${label.none}/#", ""),
        statement("deny publish ${label.none}/#", ""),
    ];
    output.list("statements", statements.clone().map(PolicyStatement::from).to_vec());
    let [_, by, ..] = statements;
    for (title, allowed, by) in [("yes", true, Some(by)), ("no", false, None)] {
        let test = PolicyTestResult::from(v1::TestPolicyResponse {
            allowed,
            by,
            is_open: false,
            revision: 17,
            is_filtered: false,
            ..Default::default()
        });
        output
            .add(title, |screen| screen.document_or_text(&test, || test.summary() + "\n").expect("written"));
    }
}

fn messages(output: &mut RenderedOutput) {
    let subscription = |filter: &str, qos| v1::kept_session::Subscription { filter: filter.to_owned(), qos };
    let wire = v1::KeptSession {
        tenant: "default".to_owned(),
        device: "pump-7".to_owned(),
        client_id: "pump\u{1b}[2J".to_owned(),
        away_ms: TIME,
        ends_ms: TIME + 3_600_000,
        subscriptions: vec![subscription("a/#", 1), subscription("b", 0)],
        subscriptions_count: 2,
        messages: 2,
        bytes: 345,
        oldest_ms: TIME + 1_000,
        why: "the client is away".to_owned(),
        ..Default::default()
    };
    let connected = v1::KeptSession {
        device: String::new(),
        node: 4,
        node_name: "broker-4".to_owned(),
        away_ms: 0,
        ends_ms: 0,
        subscriptions_count: 200,
        has_more: true,
        why: "the client is connected, and slow to acknowledge messages".to_owned(),
        ..wire.clone()
    };
    let idle = v1::KeptSession {
        ends_ms: 0,
        subscriptions: Vec::new(),
        subscriptions_count: 0,
        messages: 0,
        bytes: 0,
        oldest_ms: 0,
        ..wire.clone()
    };
    let [away, connected, idle] =
        [wire, connected, idle].map(|wire| PersistentSession::new(wire, TIME + 8_000_000));
    output.one("persistent session", &away);
    output.one("persistent session of a slow client", &connected);
    output.one("persistent session with an empty queue", &idle);
    for (title, dry_run, session) in [
        ("purge", false, away),
        ("purge, dry run", true, connected.clone()),
        ("purge that cuts", false, connected),
    ] {
        let purge = SessionPurgeResult { dry_run, session };
        output.add(title, |screen| {
            screen.document_or_text(&purge, || purge.summary() + "\n").expect("written");
        });
    }
    let message = |topic: &str, payload: &[u8]| {
        let wire = v1::RetainedMessage {
            topic: topic.to_owned(),
            qos: 1,
            size: payload.len() as u64,
            payload: payload.to_vec().into(),
            published_ms: TIME,
            ..Default::default()
        };
        RetainedMessage::new("default".to_owned(), wire, TIME + 90_000)
    };
    let messages = vec![
        message("site/1/state", b"{\"on\":true}"),
        message("site/\u{202e}2", b"\x1b[2J\n"),
        message("picture", &[0xff; 100]),
    ];
    output.list("retained messages", messages);
}

fn events(output: &mut RenderedOutput) {
    use v1::change::Change;
    let change = |change| v1::Change { change: Some(change) };
    let denied = v1::change::Denied { fingerprint: vec![2; 32].into(), state: 3, ..Default::default() };
    let setting = v1::change::Setting { key: "lease".to_owned(), value: "7s".to_owned() };
    let event = |revision, action: &str, changes| {
        CredentialEvent::from(v1::Event {
            revision,
            time_ms: TIME,
            actor: "alice".to_owned(),
            action: action.to_owned(),
            changes,
        })
    };
    let policy = v1::Policy {
        tenant: "default".to_owned(),
        name: "own".to_owned(),
        text: "allow connect\nallow publish #\n".to_owned(),
    };
    let attached = v1::change::PolicyAttached {
        tenant: "default".to_owned(),
        policy: "own".to_owned(),
        clients: Some(v1::PolicyClients {
            clients: Some(v1::policy_clients::Clients::All(v1::policy_clients::All {})),
        }),
        attached: true,
    };
    let events = [
        event(18, "suspend", vec![change(Change::Denied(denied))]),
        event(19, "setting.set", vec![change(Change::Setting(setting))]),
        event(
            20,
            "policy.apply",
            vec![change(Change::Policy(policy)), change(Change::PolicyAttached(attached))],
        ),
    ];
    output.add("events", |screen| {
        for event in &events {
            screen.streamed(event, || event.text()).expect("written to memory");
        }
    });
}

#[test]
fn output_matches_the_golden_file() {
    let mut output = RenderedOutput::default();
    certificates(&mut output);
    transitions(&mut output);
    cluster(&mut output);
    others(&mut output);
    policies(&mut output);
    messages(&mut output);
    events(&mut output);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/rendering.txt");
    if std::env::var_os("REVOQ_UPDATE").is_some() {
        std::fs::write(&path, &output.0).expect("written");
    }
    let expected = std::fs::read_to_string(&path).expect("the file exists; REVOQ_UPDATE=1 creates it");
    for (number, (found, expected)) in output.0.lines().zip(expected.lines()).enumerate() {
        assert_eq!(found, expected, "rendering.txt line {}", number + 1);
    }
    assert_eq!(output.0.lines().count(), expected.lines().count());
}

#[test]
fn pyyaml_reads_every_string_as_that_string() {
    let examples = "no|NO|Yes|on|Off|y|~|null|<<|=|.inf|-.INF|.NaN|2026-01-01|2026-01-01T10:00:00.25Z|\
                    2026-1-1 1:00:00 -5|2026-13-45|10:11:22:33:44:55|1:30.5|1_000|0x_fF|1.0e+3|@a|a\nno\n|10.0.0.1";
    let mut texts = vec![String::new()];
    for _ in 0..4 {
        texts =
            texts.iter().flat_map(|start| "019_.:-bx".chars().map(move |c| format!("{start}{c}"))).collect();
        texts.push(String::new());
    }
    texts.extend(examples.split('|').map(str::to_owned));
    let document: std::collections::BTreeMap<_, _> = texts.iter().map(|text| (text, [text])).collect();
    let files = [OutputFormat::Yaml, OutputFormat::Json].map(|format| {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        OutputPrinter::new(&mut file, format).document(&document).expect("written");
        file.into_temp_path()
    });
    let script = "import json, sys, yaml\n\
                  found, expected = yaml.safe_load(open(sys.argv[1])), json.load(open(sys.argv[2]))\n\
                  assert found == expected, [key for key in expected if found.get(key) != [key]]";
    let status = std::process::Command::new("/usr/bin/python3").args(["-c", script]).args(&files).status();
    assert!(status.expect("Python runs").success());
}
