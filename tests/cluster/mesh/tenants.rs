//! Tenants that share nodes and use the same topics, groups and client ids never receive each other's
//! messages.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use revoq_mqtt::QoS;
use revoq_tests::{DeviceWithCertificate, MqttTestClient};

use super::{MeshFixture, NODES, message, pending_payloads, publish};

/// The number of messages per publisher.
const MESSAGES: usize = 50;

/// The clients of a tenant, one of each kind on every node.
struct TenantClients {
    name: &'static str,
    publishers: Vec<MqttTestClient>,
    /// Subscribers to `#`.
    listeners: Vec<MqttTestClient>,
    /// The members of one shared subscription to `#`.
    members: Vec<MqttTestClient>,
}

impl TenantClients {
    async fn connect(
        fixture: &MeshFixture,
        name: &'static str,
        device: &DeviceWithCertificate,
    ) -> Result<TenantClients> {
        let mut tenant =
            TenantClients { name, publishers: Vec::new(), listeners: Vec::new(), members: Vec::new() };
        for node in 0..NODES {
            tenant.publishers.push(fixture.lab.connect(node, device, &format!("publisher-{node}")).await?);
            let mut listener = fixture.lab.connect(node, device, &format!("listener-{node}")).await?;
            listener.subscribe("#").await?;
            tenant.listeners.push(listener);
            let mut member = fixture.lab.connect(node, device, &format!("member-{node}")).await?;
            member.subscribe("$share/crew/#").await?;
            tenant.members.push(member);
        }
        Ok(tenant)
    }

    /// Publishes one message from each publisher.
    async fn publish(&mut self, number: usize) -> Result<()> {
        for (node, publisher) in self.publishers.iter_mut().enumerate() {
            let text = format!("{} {node} {number}", self.name);
            publish(publisher, &message("jobs/1", text, QoS::AtLeastOnce)?).await?;
        }
        Ok(())
    }

    /// Checks that each listener, and the group as a whole, receives each of this tenant's messages once.
    async fn expect_own_messages(mut self) -> Result<()> {
        let expected = (0..NODES).flat_map(|node| (0..MESSAGES).map(move |number| (node, number)));
        let expected: BTreeSet<_> =
            expected.map(|(node, number)| format!("{} {node} {number}", self.name)).collect();
        for listener in &mut self.listeners {
            expect_exactly(std::slice::from_mut(listener), &expected).await?;
        }
        expect_exactly(&mut self.members, &expected).await
    }
}

/// Checks that `clients` together receive each message in `expected` once, and nothing else.
async fn expect_exactly(clients: &mut [MqttTestClient], expected: &BTreeSet<String>) -> Result<()> {
    let mut received = BTreeSet::new();
    while received.len() < expected.len() {
        for client in &mut *clients {
            for text in pending_payloads(client).await? {
                ensure!(expected.contains(&text), "{text:?} came from another tenant");
                ensure!(received.insert(text.clone()), "{text:?} arrived twice");
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_with_the_same_topics_and_groups_stay_apart() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    fixture.lab.create_open_tenant("acme").await?;
    fixture.lab.revoqctl_ok(&["authority", "create", "acme-ca", "--tenant", "acme"]).await?;
    let stranger = fixture.lab.issue_in("acme", "acme-ca", "device").await?;
    let mut tenants = [
        TenantClients::connect(&fixture, "default", &fixture.device).await?,
        TenantClients::connect(&fixture, "acme", &stranger).await?,
    ];
    for number in 0..MESSAGES {
        for tenant in &mut tenants {
            tenant.publish(number).await?;
        }
    }
    for tenant in tenants {
        tenant.expect_own_messages().await?;
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
