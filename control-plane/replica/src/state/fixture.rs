//! A credential state in memory, for tests.

use revoq_credentials::{
    Administrator, Fingerprint, Millis, Node, NodeId, NodeKind, Revision, Role, SealedTicketKeys,
};
use revoq_rows::MemoryStore;
use revoq_state::{Cluster, Command, Operation, apply};

pub(crate) struct TestState {
    pub(crate) store: MemoryStore,
    pub(crate) revision: Revision,
}

impl TestState {
    /// Returns the state of a new cluster.
    pub(crate) fn new() -> TestState {
        let mut state = TestState { store: MemoryStore::new(), revision: Revision(0) };
        state.run(initialize());
        state
    }

    /// Applies an operation, which must succeed.
    pub(crate) fn run(&mut self, operation: Operation) {
        self.revision.0 += 1;
        let command = Command::new("test", Millis(self.revision.0), operation);
        let applied = apply(&self.store, self.revision, &command).expect("readable");
        applied.result.expect("a valid command");
        self.store.commit(&applied.writes);
    }
}

fn initialize() -> Operation {
    Operation::Initialize {
        cluster: Cluster { name: "test".to_owned(), authority_der: vec![1], sealed_authority_key: vec![2] },
        node: Node {
            id: NodeId(1),
            name: "replica".parse().expect("a name"),
            kind: NodeKind::Replica,
            address: Some("localhost:1".to_owned()),
            fingerprint: Fingerprint([1; 32]),
            joined: Millis(1),
            revision: None,
        },
        administrator: Administrator {
            tenant: None,
            name: "admin".parse().expect("a name"),
            role: Role::Administrator,
            fingerprint: Fingerprint([2; 32]),
            not_after: Millis(9),
            shows: None,
        },
        ticket_keys: SealedTicketKeys(vec![3]),
    }
}
