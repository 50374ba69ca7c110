//! Finds the reasons why the fence of a denial would prove too little.

use std::sync::atomic::Ordering;

use revoq_credentials::{Revision, TenantName};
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
        let mut searched = self.audit_searched.load(Ordering::Relaxed);
        let doubts = plan::denial_doubts(state, targets, revision, &mut searched)?;
        self.audit_searched.fetch_max(searched, Ordering::Relaxed);
        Ok(doubts)
    }

    /// The doubts about the command at `revision`, which `state` must include, as far as it is within `scope`.
    pub fn doubts_at(
        &self,
        state: &dyn Reader,
        revision: Revision,
        scope: Option<&TenantName>,
    ) -> Result<Vec<DenialDoubt>, ReadError> {
        if !plan::may_be_in_doubt(state, revision)? {
            return Ok(Vec::new());
        }
        self.doubts(state, &DenialTarget::at(state, revision, scope)?, revision)
    }
}
