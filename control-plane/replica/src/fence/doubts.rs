//! Finds the reasons why the fence of a denial would prove too little.

use std::sync::atomic::Ordering;

use revoq_credentials::Revision;
use revoq_rows::{ReadError, Reader};
use revoq_state::plan::{self, DenialDoubt, DenialTarget};

use crate::fence::Fencing;

impl Fencing {
    /// The doubts about the denial of `targets` at `revision`. Before format 4, this can read a whole tenant.
    pub fn doubts(
        &self,
        state: &dyn Reader,
        targets: &[DenialTarget],
        revision: Revision,
    ) -> Result<Vec<DenialDoubt>, ReadError> {
        let now = self.state.clock.now();
        self.resume_search(|searched| plan::denial_doubts(state, targets, revision, now, searched))
    }

    /// See [`plan::depends_on_migration`].
    pub fn depends_on_migration(
        &self,
        state: &dyn Reader,
        targets: &[DenialTarget],
    ) -> Result<bool, ReadError> {
        self.resume_search(|searched| plan::depends_on_migration(state, targets, searched))
    }

    /// Lets `decide` skip the audit entries that are known to show no recovery.
    fn resume_search<T>(&self, decide: impl FnOnce(&mut u64) -> T) -> T {
        let mut searched = self.audit_searched.load(Ordering::Relaxed);
        let decision = decide(&mut searched);
        self.audit_searched.fetch_max(searched, Ordering::Relaxed);
        decision
    }
}
