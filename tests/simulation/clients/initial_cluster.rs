//! The initial state of the cluster: tenants, authorities, devices with their certificates, and broker nodes.

use std::collections::BTreeSet;
use std::rc::Rc;

use revoq_credentials::{
    Administrator, Fingerprint, Millis, Node, NodeId, NodeKind, Outcome, Revision, Role, SealedTicketKeys,
};
use revoq_rows::MemoryStore;
use revoq_state::{Cluster, Command, JoinToken, NewNode, Operation, apply};

use super::devices::SimulatedDevice;
use super::inventory::{AdminInventory, DAY_MS, HeldCertificate, authority, handshake_identity, name};
use crate::engine::SimulationEngine;
use crate::raft::{LogPosition, RaftMembership};
use crate::replica::StateSnapshot;

/// The time of the first command: 2026-01-01.
pub(crate) const START_TIME: Millis = Millis(1_767_225_600_000);

/// The brokers' join token.
pub(crate) const JOIN_TOKEN: [u8; 32] = [7; 32];

/// The initial cluster state and its clients.
#[derive(Debug)]
pub(crate) struct InitialCluster {
    pub(crate) snapshot: Rc<StateSnapshot>,
    pub(crate) inventory: AdminInventory,
    pub(crate) devices: Vec<SimulatedDevice>,
    /// The IDs of the broker nodes.
    pub(crate) nodes: Vec<u64>,
    /// Certificates without an authority, which are matched by fingerprint.
    pub(crate) leaves: BTreeSet<Fingerprint>,
}

struct InitialStateBuilder {
    store: MemoryStore,
    revision: u64,
}

impl InitialStateBuilder {
    fn run(&mut self, operation: Operation) -> Outcome {
        self.revision += 1;
        let command = Command::new("beginning", START_TIME, operation);
        let applied =
            apply(&self.store, Revision(self.revision), &command).expect("in-memory reads cannot fail");
        self.store.commit(&applied.writes);
        applied.result.expect("setup commands succeed")
    }

    fn set(&mut self, key: &str, value: &str) {
        self.run(Operation::SetSetting { key: key.to_owned(), value: Some(value.to_owned()), before: None });
    }
}

fn initialize() -> Operation {
    Operation::Initialize {
        cluster: Cluster {
            name: "simulated".to_owned(),
            authority_der: vec![1],
            sealed_authority_key: vec![2],
        },
        node: Node {
            id: NodeId(1),
            name: name("replica-1"),
            kind: NodeKind::Replica,
            address: Some("replica-1:1".to_owned()),
            fingerprint: Fingerprint([1; 32]),
            joined: START_TIME,
            revision: None,
        },
        administrator: Administrator {
            tenant: None,
            name: name("root"),
            role: Role::Administrator,
            fingerprint: Fingerprint([2; 32]),
            not_after: START_TIME.plus(365 * DAY_MS),
            shows: None,
        },
        ticket_keys: SealedTicketKeys(vec![3]),
    }
}

/// Returns the name of the broker at `slot`. Pairs of brokers share a name, so that a name cannot serve as
/// proof of identity.
pub(crate) fn broker_name(slot: u8) -> String {
    format!("broker-{}", slot / 2)
}

/// Returns the operation with which a broker joins.
pub(crate) fn join(slot: u8, number: u32) -> Operation {
    let node = NewNode {
        name: name(&broker_name(slot)),
        kind: NodeKind::Broker,
        address: None,
        fingerprint: Fingerprint::of(format!("node {number}").as_bytes()),
    };
    Operation::JoinNode { token: JOIN_TOKEN, node }
}

/// Builds the initial cluster of a run.
pub(crate) fn build_cluster(engine: &mut SimulationEngine) -> InitialCluster {
    let mut builder = InitialStateBuilder { store: MemoryStore::new(), revision: 0 };
    let mut inventory = AdminInventory::default();
    inventory.tenants = vec![name("default"), name("t1")];
    builder.run(initialize());
    builder.set("lease", engine.plan.lease);
    builder.set("stale_grace", engine.plan.grace);
    if engine.rng.percent(60) {
        builder.set("client_certificate", "optional");
    }
    builder.run(Operation::CreateTenant { name: name("t1") });
    for (tenant, of) in [("default", "ca"), ("default", "cb"), ("t1", "ca")] {
        builder.run(Operation::CreateAuthority { authority: authority(tenant, of, START_TIME) });
        inventory.authorities.push((name(tenant), of.to_owned()));
    }
    let expires = START_TIME.plus(365 * DAY_MS);
    let token = JoinToken { hash: JOIN_TOKEN, kind: NodeKind::Broker, uses_left: None, expires };
    builder.run(Operation::CreateJoinToken { token });
    let nodes = join_brokers(&mut builder, &mut inventory, engine.plan.brokers);
    let (devices, leaves) = make_devices(&mut builder, &mut inventory, engine);
    let voters: BTreeSet<u64> = (1..=u64::from(engine.plan.replicas)).collect();
    let slots = voters.iter().zip(0_u8..).map(|(id, slot)| (*id, slot)).collect();
    let members = Rc::new(RaftMembership { voters, learners: BTreeSet::new(), slots });
    let at = LogPosition { index: builder.revision, term: 1 };
    let snapshot = Rc::new(StateSnapshot::new(at, members, builder.store));
    InitialCluster { snapshot, inventory, devices, nodes, leaves }
}

fn join_brokers(builder: &mut InitialStateBuilder, inventory: &mut AdminInventory, brokers: u8) -> Vec<u64> {
    let mut nodes = Vec::new();
    for slot in 0..brokers {
        let outcome = builder.run(join(slot, inventory.number()));
        nodes.push(outcome.node.expect("a join assigns a node ID").0);
    }
    inventory.nodes.clone_from(&nodes);
    nodes
}

fn make_devices(
    builder: &mut InitialStateBuilder,
    inventory: &mut AdminInventory,
    engine: &SimulationEngine,
) -> (Vec<SimulatedDevice>, BTreeSet<Fingerprint>) {
    let mut devices = Vec::new();
    let mut leaves = BTreeSet::new();
    for number in 0..engine.plan.devices {
        // The last device is anonymous.
        if number + 1 == engine.plan.devices {
            devices.push(SimulatedDevice::anonymous());
            continue;
        }
        let (tenant, authority) =
            [("default", Some("ca")), ("default", None), ("t1", Some("ca")), ("default", Some("cb"))]
                [number % 4];
        let device = format!("d{number}");
        let site = ["north", "south"][number % 2];
        let labels = [(name("site"), name(site))].into_iter().collect();
        builder.run(Operation::CreateDevice { tenant: name(tenant), name: name(&device), labels });
        let new = inventory.certificate(tenant, &device, authority, START_TIME);
        if authority.is_none() {
            leaves.insert(new.fingerprint);
        }
        builder.run(Operation::AddCertificate { certificate: Box::new(new.clone()) });
        devices.push(SimulatedDevice::with(handshake_identity(&new)));
        inventory.certificates.push(HeldCertificate { holder: number, certificate: new });
    }
    (devices, leaves)
}
