//! Runs openraft's storage test suite against the log store and the state machine.
use bytes::Bytes;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use revoq_rows::{ReadError, Reader};
use std::sync::Arc;
use tempfile::TempDir;

use crate::log::LogStore;
use crate::machine::{Applied, Machine, erase};
use crate::state::{SharedMachineState, StateMachine};
use crate::store::Store;
use crate::types::TypeConfig;

/// A machine that does nothing, since the suite's entries carry no commands.
struct NoopMachine;

impl Machine for NoopMachine {
    type Event = ();

    fn apply(&self, _: &dyn Reader, _: u64, _: &Bytes) -> Result<Applied<()>, ReadError> {
        Ok(Applied { writes: Vec::new(), change: None, response: Vec::new(), event: None })
    }

    fn publish(&self, _: u64, _: Vec<(u64, ())>) {}

    fn restored(&self, _: u64, _: &dyn Reader) -> Result<(), ReadError> {
        Ok(())
    }
}

/// Creates a temporary directory, in memory if possible, because the tests open hundreds of stores.
pub(crate) fn temp_dir() -> TempDir {
    let in_memory = tempfile::tempdir_in("/dev/shm");
    in_memory.or_else(|_| tempfile::tempdir()).expect("a temporary directory")
}

struct TestStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for TestStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = temp_dir();
        let store = Store::open(dir.path()).expect("a fresh store opens");
        let rows = Arc::new(store.group(1).expect("a fresh group opens"));
        let shared_state = SharedMachineState::open(Arc::clone(&rows), 100).expect("an empty state is read");
        let log = LogStore::open(rows).expect("an empty log is read");
        let states =
            StateMachine::open(shared_state, erase(Arc::new(NoopMachine))).expect("an empty state is read");
        Ok((dir, log, states))
    }
}

#[tokio::test]
async fn the_stores_pass_the_openraft_suite() {
    Suite::test_all(TestStoreBuilder).await.expect("the suite passes");
}
