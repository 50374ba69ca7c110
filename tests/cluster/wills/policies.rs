//! Policies that change between CONNECT and the will.

use std::time::Instant;

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Packet, PacketId, Publish, Version};
use revoq_tests::{DeviceWithCertificate, MqttTestClient, ProcessFleet, mqtt};

use super::{
    NEVER, WillDelayWindow, connect, expect, expect_retained, set_policy, start, wait_connected,
    wait_dropped, with_timers, with_will, without_will,
};

/// An event that fires a will.
#[derive(Clone, Copy, Debug, PartialEq)]
enum WillTrigger {
    CleanSessionBreaks,
    PersistentSessionBreaks,
    Version3Breaks,
    Takeover,
    TakeoverOnOtherNode,
    DelayEnds,
    SessionExpires,
    CleanStart,
    Purge,
}

impl WillTrigger {
    fn all(sessions: &str) -> Vec<WillTrigger> {
        let mut triggers = vec![
            WillTrigger::CleanSessionBreaks,
            WillTrigger::PersistentSessionBreaks,
            WillTrigger::Version3Breaks,
            WillTrigger::Takeover,
            WillTrigger::DelayEnds,
            WillTrigger::SessionExpires,
            WillTrigger::CleanStart,
        ];
        if sessions == "replicated" {
            triggers.extend([WillTrigger::TakeoverOnOtherNode, WillTrigger::Purge]);
        }
        triggers
    }

    fn connect(self, topic: &str, seconds: u32) -> Result<Connect> {
        match self {
            WillTrigger::CleanSessionBreaks => with_will(topic, 0, 0),
            WillTrigger::Version3Breaks => {
                let will = with_will(topic, 0, 0)?.will;
                Ok(Connect { will, keepalive_s: 0, ..Connect::new(Version::V311, topic.parse()?) })
            }
            WillTrigger::PersistentSessionBreaks
            | WillTrigger::Takeover
            | WillTrigger::TakeoverOnOtherNode => with_will(topic, 0, NEVER),
            WillTrigger::DelayEnds => with_will(topic, seconds, NEVER),
            WillTrigger::SessionExpires => with_will(topic, NEVER, seconds),
            WillTrigger::CleanStart | WillTrigger::Purge => with_will(topic, NEVER, NEVER),
        }
    }

    /// Returns whether the client is offline when the policy changes.
    fn is_offline(self) -> bool {
        matches!(
            self,
            WillTrigger::DelayEnds
                | WillTrigger::SessionExpires
                | WillTrigger::CleanStart
                | WillTrigger::Purge
        )
    }

    async fn fire(
        self,
        fleet: &ProcessFleet,
        device: &DeviceWithCertificate,
        topic: &str,
        client: Option<MqttTestClient>,
    ) -> Result<()> {
        match self {
            WillTrigger::Takeover | WillTrigger::TakeoverOnOtherNode | WillTrigger::CleanStart => {
                let n = usize::from(self == WillTrigger::TakeoverOnOtherNode);
                connect(fleet, n, device, without_will(topic, 0)?).await?;
            }
            WillTrigger::Purge => _ = fleet.revoqctl_ok(&["session", "purge", topic, "--yes"]).await?,
            _ => {}
        }
        drop(client);
        Ok(())
    }
}

async fn every_trigger(sessions: &'static str, seconds: u32) -> Result<bool> {
    let fleet = start(sessions, &[]).await?;
    let device = fleet.issue("device").await?;
    let triggers = WillTrigger::all(sessions);
    set_policy(&fleet, "deny publish wills/granted/#").await?;
    let mut subscribers = Vec::new();
    for (n, expiry_s) in [(0, NEVER), (1, 0)] {
        let mut subscriber = connect(&fleet, n, &device, without_will(&format!("s{n}"), expiry_s)?).await?;
        subscriber.subscribe("wills/#").await?;
        subscriber.subscribe("$SYS/wills/#").await?;
        subscribers.push(subscriber);
    }
    let mut clients = Vec::new();
    for prefix in ["wills/kept", "wills/granted", "wills/removed", "$SYS/wills"] {
        for trigger in &triggers {
            let topic = format!("{prefix}/{trigger:?}");
            let client = connect(&fleet, 0, &device, trigger.connect(&topic, seconds)?).await?;
            clients.push((*trigger, topic, Some(client)));
        }
    }
    let timer = WillDelayWindow { seconds, started: Instant::now() };
    clients.iter_mut().filter(|(trigger, ..)| trigger.is_offline()).for_each(|(.., client)| *client = None);
    wait_connected(&fleet, 2 + clients.iter().filter(|(.., client)| client.is_some()).count()).await?;
    set_policy(&fleet, "deny publish wills/removed/#").await?;
    if !timer.is_running() {
        return Ok(false);
    }
    let mut allowed = Vec::new();
    for (trigger, topic, client) in clients {
        trigger.fire(&fleet, &device, &topic, client).await?;
        allowed.extend((topic.contains("kept") || topic.contains("granted")).then_some(topic));
    }
    wait_dropped(&fleet, "policy", triggers.len()).await?;
    wait_dropped(&fleet, "reserved_topic", triggers.len()).await?;
    for subscriber in &mut subscribers {
        expect(subscriber, &allowed).await?;
    }
    expect_retained(&fleet, 0, &allowed).await?;
    Ok(true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_policy_at_the_time_of_firing_decides_with_replicated_sessions() -> Result<()> {
    with_timers(async |seconds| every_trigger("replicated", seconds).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_policy_at_the_time_of_firing_decides_with_node_sessions() -> Result<()> {
    with_timers(async |seconds| every_trigger("node", seconds).await).await
}

/// No policy needed the labels, username or certificate while the clients were connected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_can_use_the_attributes_of_an_offline_client() -> Result<()> {
    let attributes = [
        ("label.site", "north"),
        ("username", "alice"),
        ("cert.cn", "pump"),
        ("device", "pump"),
        ("client_id", ""),
    ];
    for sessions in ["replicated", "node"] {
        let fleet = start(sessions, &[]).await?;
        fleet.revoqctl_ok(&["device", "create", "pump", "--label", "site=north"]).await?;
        let device = fleet.issue("pump").await?;
        revoq_tests::scram::set_password(&fleet, "alice", "pump", "pencil").await?;
        let mut statements = Vec::new();
        let mut allowed = Vec::new();
        let mut again = Vec::new();
        for (index, (variable, value)) in attributes.into_iter().enumerate() {
            statements.push(format!("allow publish wills/{index}/${{{variable}}}"));
            for is_own in [true, false] {
                let id = format!("c{index}-{is_own}");
                let own = if value.is_empty() { &id } else { value };
                let topic = format!("wills/{index}/{}", if is_own { own } else { "other" });
                let Connect { username, password, .. } = mqtt::login(Version::V5, "alice", Some("pencil"))?;
                let login = Connect { username, password, ..without_will(&id, NEVER)? };
                let will = with_will(&topic, NEVER, NEVER)?.will;
                connect(&fleet, 0, &device, Connect { will, ..login.clone() }).await?;
                allowed.extend(is_own.then_some(topic));
                again.push(login);
            }
        }
        wait_connected(&fleet, 0).await?;
        set_policy(&fleet, &format!("{}\ndeny publish wills/#", statements.join("\n"))).await?;
        for login in again {
            connect(&fleet, 0, &device, login).await?;
        }
        wait_dropped(&fleet, "policy", attributes.len()).await?;
        expect_retained(&fleet, 0, &allowed).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_will_that_awaits_authorization_precedes_the_next_connection() -> Result<()> {
    let fleet = start("replicated", &[]).await?;
    let device = fleet.issue("device").await?;
    let topics: Vec<String> = (0..20).map(|number| format!("wills/{number}")).collect();
    for topic in &topics {
        connect(&fleet, 0, &device, with_will(topic, NEVER, NEVER)?).await?;
    }
    wait_connected(&fleet, 0).await?;
    let mut subscriber = connect(&fleet, 1, &device, without_will("subscriber", NEVER)?).await?;
    subscriber.subscribe("wills/#").await?;
    for topic in &topics {
        let Packet::Publish(online) = mqtt::message(topic, "online", PacketId::new(1))? else {
            unreachable!()
        };
        // In one write, so that the node has the message before the CONNECT fires the will.
        let packets = [
            Packet::Connect(without_will(topic, 0)?.into()),
            Packet::Publish(Publish { retain: true, ..online }),
        ];
        let stream = mqtt::connect_tls(fleet.broker(1), fleet.tls(Some(&device.leaf))?).await?;
        let mut client = MqttTestClient::over(stream, Version::V5);
        client.send_all(&packets).await?;
        ensure!(matches!(client.receive().await?, Packet::ConnAck(_)));
        ensure!(matches!(client.receive().await?, Packet::PubAck(_)));
        for expected in ["offline", "online"] {
            let message = subscriber.next_message().await?;
            ensure!(
                message.topic.as_str() == topic && message.payload == expected,
                "not {expected}: {message:?}"
            );
        }
    }
    let mut reader = fleet.connect(0, &device, "reader").await?;
    reader.subscribe("wills/#").await?;
    for _ in &topics {
        let retained = reader.next_message().await?;
        ensure!(retained.payload == "online", "the will on {} came last", retained.topic);
    }
    Ok(())
}
