//! Keeps runs of `revoqctl apply` from interleaving.
//!
//! A run plans its changes against one revision, and commits them in several commands. Each command succeeds only if
//! nobody else has configured its tenant since that revision, so the commands always continue the plan's own state.

use minicbor::{Decode, Encode};
use revoq_credentials::{Feature, Refusal, Revision, TenantName};
use revoq_rows::{ReadError, Reader};

use super::keys;
use crate::read::row;
use crate::transaction::CommandTransaction;

/// The subject of the refusal of a command whose run was overtaken.
pub const OVERTAKEN_RUN: &str = "the configuration";

/// The run that a command belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ConfigurationRun {
    /// A random number.
    #[n(0)]
    pub id: u64,
    /// The revision that the plan has read.
    #[n(1)]
    pub planned: Revision,
}

/// The latest change of a tenant by a run, or of its policies and topic maps by anyone.
#[derive(Encode, Decode)]
struct LastConfigured {
    #[n(0)]
    revision: Revision,
    #[n(1)]
    run: Option<u64>,
}

impl ConfigurationRun {
    /// Returns a refusal if someone else has configured the tenant since the plan. The settings of the cluster belong
    /// to the default tenant, whose policies apply to the anonymous clients that they admit.
    pub fn refusal(self, reader: &dyn Reader, tenant: &TenantName) -> Result<Option<Refusal>, ReadError> {
        let last: Option<LastConfigured> = row(reader, &keys::last_configured(tenant))?;
        Ok(last.filter(|last| last.revision > self.planned && last.run != Some(self.id)).map(|_| {
            let problem = format!("of tenant {tenant} was changed after this change was planned");
            Refusal::precondition(OVERTAKEN_RUN, problem, "plan it again")
        }))
    }
}

/// Records a change of a tenant's policies or topic maps, which overtakes every run that it is not part of.
pub(crate) fn note_change(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    if transaction.uses(Feature::Format7)? {
        store(transaction, tenant, None);
    }
    Ok(())
}

/// Records who has configured a tenant last.
pub(crate) fn store(transaction: &mut CommandTransaction<'_>, tenant: &TenantName, run: Option<u64>) {
    let revision = transaction.revision;
    transaction.put(keys::last_configured(tenant), &LastConfigured { revision, run });
}
