//! A trace follows a client across nodes, and shows no secret and no other tenant.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use revoq_credentials::pem;
use revoq_mqtt::{Connect, Version};
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use revoq_proto::v1::diagnostics_client::DiagnosticsClient;
use revoq_tests::access::TENANT;
use revoq_tests::mqtt::login;
use revoq_tests::scram::set_password;
use revoq_tests::{ClusterAccess, DeviceWithCertificate, InProcessTestCluster, MqttTestClient, packets};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::{
    TIMEOUT, connect_from, diagnostics, disconnect, restrict_topics, try_connect_from, wait_for,
    wait_for_diagnosis,
};
use crate::revoqctl::{revision_of, stdout, succeed};

const SOURCE: &str = "127.0.0.7";

/// The kind and the start of the text of events that [`visit_every_node`] causes.
const EXPECTED: [(&str, &str); 10] = [
    ("handshake", ""),
    ("received", "CONNECT"),
    ("decision", "accepted"),
    ("sent", "CONNACK"),
    ("received", "SUBSCRIBE"),
    ("received", "PUBLISH data/a qos 1 id 2, 4 bytes"),
    ("sent", "PUBLISH data/a"),
    ("decision", "denied: publish secret/a (policy site: `deny publish secret/#`)"),
    ("decision", "disconnected: "),
    ("decision", "refused: "),
];

/// A running trace, and the events read so far.
struct Trace {
    request: v1::TraceRequest,
    updates: Streaming<v1::TraceUpdate>,
    has_payloads: bool,
    events: Vec<v1::TraceEvent>,
}

impl Trace {
    async fn start(mut client: DiagnosticsClient<Channel>, request: v1::TraceRequest) -> Result<Trace> {
        let mut updates = client.trace(request.clone()).await?.into_inner();
        let first = timeout(TIMEOUT, updates.message()).await??.context("the trace has no first update")?;
        Ok(Trace { request, updates, has_payloads: first.has_payloads, events: first.events })
    }

    /// Reads until there is a matching event. Events of different nodes can arrive in any order.
    async fn read_until(&mut self, what: &str, matches: impl Fn(&v1::TraceEvent) -> bool) -> Result<()> {
        while !self.events.iter().any(&matches) {
            match timeout(TIMEOUT, self.updates.message()).await {
                Ok(Ok(Some(update))) => self.events.extend(update.events),
                other => bail!("no {what} for {:?}: {other:?} after {:#?}", self.request, self.events),
            }
        }
        Ok(())
    }
}

async fn with_role(
    cluster: &ClusterAccess,
    name: &str,
    role: v1::Role,
) -> Result<DiagnosticsClient<Channel>> {
    let request =
        v1::IssueAdministratorRequest { name: name.into(), role: role.into(), ..Default::default() };
    let issued = AdministratorsClient::new(cluster.channel(0)?).issue(request).await?.into_inner();
    let key = pem::encode(pem::PRIVATE_KEY, &issued.private_key);
    Ok(DiagnosticsClient::new(cluster.channel_as(
        0,
        &pem::encode_certificates(&issued.certificates),
        &key,
    )?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trace_follows_reconnects_and_hides_secrets_and_other_tenants() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 3).await?;
    let pump = lab.issue("pump").await?;
    check_role_audit_and_end(&lab).await?;
    check_selectors(&lab, &pump).await?;
    check_payloads_and_secrets(&lab).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

async fn check_role_audit_and_end(cluster: &ClusterAccess) -> Result<()> {
    let tenant = TENANT.into();
    let device = "pump".into();
    let request = v1::TraceRequest { tenant, device, duration_ms: 1_000, ..Default::default() };
    let mut operator = with_role(cluster, "otto", v1::Role::Operator).await?;
    let mut updates = operator.trace(request.clone()).await?.into_inner();
    let drain = async {
        while updates.message().await?.is_some() {}
        anyhow::Ok(())
    };
    timeout(TIMEOUT, drain).await.context("the trace did not end by itself")??;
    revision_of(cluster, "client.trace", "pump").await?;
    let refused = with_role(cluster, "olga", v1::Role::Auditor).await?.trace(request).await.map(drop);
    ensure!(refused.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied), "{refused:?}");
    Ok(())
}

async fn check_selectors(cluster: &ClusterAccess, pump: &DeviceWithCertificate) -> Result<()> {
    cluster.create_open_tenant("acme").await?;
    succeed(cluster, "authority create ca --tenant acme").await?;
    let stranger = cluster.issue_in("acme", "ca", "pump").await?;
    let valve = cluster.issue("valve").await?;
    restrict_topics(cluster).await?;
    let in_tenant = || v1::TraceRequest { tenant: TENANT.into(), ..Default::default() };
    let mut traces = Vec::new();
    for request in [
        v1::TraceRequest { device: "pump".into(), ..in_tenant() },
        v1::TraceRequest { client_id: "traced".into(), ..in_tenant() },
        v1::TraceRequest { address: SOURCE.into(), ..in_tenant() },
    ] {
        traces.push(Trace::start(diagnostics(cluster)?, request).await?);
    }
    // The events of these two would precede the expected ones.
    let mut namesake = connect_from(cluster, SOURCE, 0, &stranger, "traced").await?;
    namesake.publish_acknowledged("data/unseen", "x").await?;
    cluster.connect(0, &valve, "valve").await?.publish_acknowledged("data/unseen", "x").await?;
    visit_every_node(cluster, pump).await?;
    for mut trace in traces {
        for (kind, text) in EXPECTED {
            let what = format!("{kind} {text:?}");
            trace.read_until(&what, |event| event.kind == kind && event.text.starts_with(text)).await?;
        }
        let events = &trace.events;
        let connections: BTreeSet<_> =
            events.iter().map(|event| (&event.node_name, &event.address)).collect();
        ensure!(connections.len() == 3, "expected one connection per node: {events:#?}");
        ensure!(
            events.iter().all(|event| event.tenant != "acme" && !event.text.contains("unseen")),
            "{events:#?}"
        );
        ensure!(!trace.has_payloads && events.iter().all(|event| event.payload.is_empty()), "{events:#?}");
    }
    succeed(cluster, "policy apply allow-all").await?;
    succeed(cluster, "policy detach site --all --wait").await.map(drop)
}

/// Exchanges a message on the first node, is denied on the second, and is refused on the third.
async fn visit_every_node(cluster: &ClusterAccess, pump: &DeviceWithCertificate) -> Result<()> {
    let mut first = connect_from(cluster, SOURCE, 0, pump, "traced").await?;
    first.subscribe("data/a").await?;
    first.publish("data/a", "21.5").await?;
    first.next_message().await?;
    disconnect(first).await?;
    connect_from(cluster, SOURCE, 1, pump, "traced").await?.publish_acknowledged("secret/a", "x").await?;
    succeed(cluster, "device suspend pump --wait").await?;
    ensure!(try_connect_from(cluster, SOURCE, 2, pump, "traced").await?.is_err());
    Ok(())
}

/// Every username, password and token here contains `hush`.
async fn check_payloads_and_secrets(lab: &InProcessTestCluster) -> Result<()> {
    const TOKEN: &str = "hush-token-of-the-meter";
    set_password(lab, "hush-user", "meter", "hush-password").await?;
    lab.create_token("meter", TOKEN).await?;
    lab.set("client_certificate", "optional").await?;
    lab.set("message_access", "allow").await?;
    let request = v1::TraceRequest { address: "127.0.0.0/8".into(), ..Default::default() };
    let mut trace = Trace::start(diagnostics(lab)?, request).await?;
    let unnamed = Connect::new(Version::V5, "kaa".parse()?);
    let token_topic = format!("kp1/app/dcx/{TOKEN}/json");
    for (payload, address, connect, topic) in [
        ("by password", lab.broker(0), login(Version::V5, "hush-user", Some("hush-password"))?, "data/a"),
        ("by token", lab.broker(1), login(Version::V5, TOKEN, None)?, "data/a"),
        ("by topic", lab.topic_token_address(2)?, unnamed, token_topic.as_str()),
    ] {
        let attempt = MqttTestClient::connect_with(address, lab.tls(None)?, connect).await?;
        let mut client = attempt.map_err(|rejection| anyhow!("{payload}: {rejection:?}"))?;
        client.subscribe(topic).await?;
        client.publish(topic, payload).await?;
        client.next_message().await?;
        disconnect(client).await?;
        for kind in ["received", "sent"] {
            trace.read_until(payload, |event| event.kind == kind && event.payload == payload).await?;
        }
    }
    let guess = login(Version::V5, "hush-user", Some("hush-guess"))?;
    ensure!(MqttTestClient::connect_with(lab.broker(0), lab.tls(None)?, guess).await?.is_err());
    trace.read_until("refusal", |event| event.text.starts_with("refused: wrong password")).await?;
    let shown = format!("{:#?}", trace.events);
    ensure!(trace.has_payloads && !shown.contains("hush"), "{shown}");
    Ok(())
}

/// The device uses its token in its client ID and in its subscription.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_masked_in_topics_and_client_ids() -> Result<()> {
    const TOKEN: &str = "hush-token-of-the-meter";
    const FILTER: &str = "kp1/app/dcx/{token}/#";
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (key, value) in
        [("sessions", "replicated"), ("client_certificate", "optional"), ("message_access", "allow")]
    {
        lab.set(key, value).await?;
    }
    lab.wait_message_log().await?;
    let token = lab.create_token("meter", TOKEN).await?;
    let real_id = format!("kaa-{TOKEN}-1");
    let shown_id = format!("kaa-{{token:{}}}-1", token.id);
    let filter = FILTER.replace("{token}", TOKEN);
    let topic = format!("kp1/app/dcx/{TOKEN}/command");
    let connect = async |filter: &str| {
        let address = lab.topic_token_address(0)?;
        let connect = packets::persistent(&real_id, 3_600)?;
        let attempt = MqttTestClient::connect_with(address, lab.tls(None)?, connect).await?;
        let mut client = attempt.map_err(|rejection| anyhow!("{rejection:?}"))?;
        client.subscribe(filter).await?;
        anyhow::Ok(client)
    };
    let request = v1::TraceRequest { client_id: shown_id.clone(), ..Default::default() };
    let mut trace = Trace::start(diagnostics(&lab)?, request).await?;
    let meter = connect(&filter).await?;
    trace.read_until("SUBSCRIBE", |event| event.text.contains(FILTER) && event.client_id == shown_id).await?;
    let mut shown = format!("{:#?}", trace.events);

    let auditor = with_role(&lab, "olga", v1::Role::Auditor).await?;
    let request = v1::DiagnoseRequest { tenant: TENANT.into(), device: "meter".into(), ..Default::default() };
    let diagnose = || async { anyhow::Ok(auditor.clone().diagnose(request.clone()).await?.into_inner()) };
    // Both the broker node and the message log report the subscription.
    let is_complete = |found: &v1::Diagnosis| format!("{found:?}").matches(FILTER).count() >= 2;
    shown += &format!("{:#?}", wait_for("both subscriptions", diagnose, is_complete).await?);
    for client_id in [&real_id, &shown_id] {
        shown += &masked(&lab, &format!("session show {client_id}"), &shown_id).await?;
    }
    let request = v1::ListSubscribersRequest { tenant: TENANT.into(), topic: topic.clone(), limit: 0 };
    let subscribers = async || {
        let list = format!("{:#?}", auditor.clone().list_subscribers(request.clone()).await?.into_inner());
        ensure!(list.contains(FILTER) && list.contains(&shown_id), "{list}");
        anyhow::Ok(list)
    };
    shown += &subscribers().await?;

    succeed(&lab, &format!("session disconnect --client-id {shown_id}")).await?;
    meter.ended().await?;
    let is_offline =
        |found: &v1::Diagnosis| found.persistent_sessions.iter().any(|session| session.node == 0);
    shown += &format!("{:#?}", wait_for_diagnosis(&lab, "meter", "the offline session", is_offline).await?);
    shown += &subscribers().await?;
    succeed(&lab, &format!("message publish {topic} on --qos 1")).await?;
    let has_message =
        |found: &v1::Diagnosis| found.persistent_sessions.iter().any(|session| session.messages == 1);
    wait_for_diagnosis(&lab, "meter", "the queued message", has_message).await?;
    shown += &masked(&lab, "session queues", &shown_id).await?;
    shown += &masked(&lab, &format!("session purge {shown_id} --yes"), &shown_id).await?;

    succeed(&lab, "device suspend meter --wait").await?;
    for filter in [filter.as_str(), "misspelled"] {
        ensure!(connect(filter).await.is_err(), "{filter} was accepted");
    }
    for expected in [shown_id.as_str(), "{token}"] {
        shown += &masked(&lab, "session refused", expected).await?;
    }
    shown += &masked(&lab, "audit list", "kp1/app/dcx/{token}/command").await?;
    ensure!(!shown.contains("hush"), "{shown}");
    lab.cluster.shutdown().await;
    Ok(())
}

/// Returns the output of a command, which must contain the mask `expected`.
async fn masked(cluster: &ClusterAccess, line: &str, expected: &str) -> Result<String> {
    let output = stdout(cluster, &format!("{line} --output json")).await?;
    ensure!(output.contains(expected), "{line}: no {expected} in {output}");
    Ok(output)
}
