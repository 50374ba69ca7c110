//! Tenants that share nodes and use the same topics, groups and client ids never receive each other's
//! messages.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use revoq_mqtt::QoS;
use revoq_tests::{Client, Device};

use super::{NODES, Site, message, publish, taken};

/// The number of messages per publisher.
const MESSAGES: usize = 50;

/// The clients of a tenant, one of each kind on every node.
struct Tenant {
    name: &'static str,
    publishers: Vec<Client>,
    /// Subscribers to `#`.
    listeners: Vec<Client>,
    /// The members of one shared subscription to `#`.
    members: Vec<Client>,
}

impl Tenant {
    async fn connect(site: &Site, name: &'static str, device: &Device) -> Result<Tenant> {
        let mut tenant = Tenant { name, publishers: Vec::new(), listeners: Vec::new(), members: Vec::new() };
        for node in 0..NODES {
            tenant.publishers.push(site.lab.connect(node, device, &format!("publisher-{node}")).await?);
            let mut listener = site.lab.connect(node, device, &format!("listener-{node}")).await?;
            listener.subscribe("#").await?;
            tenant.listeners.push(listener);
            let mut member = site.lab.connect(node, device, &format!("member-{node}")).await?;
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
    async fn has_its_own(mut self) -> Result<()> {
        let said = (0..NODES).flat_map(|node| (0..MESSAGES).map(move |number| (node, number)));
        let said: BTreeSet<_> = said.map(|(node, number)| format!("{} {node} {number}", self.name)).collect();
        for listener in &mut self.listeners {
            hear_all(std::slice::from_mut(listener), &said).await?;
        }
        hear_all(&mut self.members, &said).await
    }
}

/// Checks that `clients` together receive each message in `expected` once, and nothing else.
async fn hear_all(clients: &mut [Client], said: &BTreeSet<String>) -> Result<()> {
    let mut heard = BTreeSet::new();
    while heard.len() < said.len() {
        for client in &mut *clients {
            for text in taken(client).await? {
                ensure!(said.contains(&text), "{text:?} came from another tenant");
                ensure!(heard.insert(text.clone()), "{text:?} arrived twice");
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_with_the_same_topics_and_groups_stay_apart() -> Result<()> {
    let site = Site::start().await?;
    site.lab.revoqctl_ok(&["tenant", "create", "acme"]).await?;
    site.lab.revoqctl_ok(&["authority", "create", "acme-ca", "--tenant", "acme"]).await?;
    let stranger = site.lab.issue_in("acme", "acme-ca", "device").await?;
    let mut tenants = [
        Tenant::connect(&site, "default", &site.device).await?,
        Tenant::connect(&site, "acme", &stranger).await?,
    ];
    for number in 0..MESSAGES {
        for tenant in &mut tenants {
            tenant.publish(number).await?;
        }
    }
    for tenant in tenants {
        tenant.has_its_own().await?;
    }
    site.lab.cluster.shutdown().await;
    Ok(())
}
