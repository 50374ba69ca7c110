//! The findings of the census, stored so that they outlast a restart of any node.

use minicbor::{Decode, Encode};
use revoq_credentials::cause::DeniedRequest;

use crate::stored_text;

/// How long a finding lasts after its latest evidence, in milliseconds.
pub const LIFETIME_MS: u64 = 24 * 60 * 60 * 1_000;
/// The most stored findings of each kind for a tenant. The oldest is deleted.
pub const STORED_PER_KIND_MAX: usize = 1_000; // limit: diagnostics
/// The most bytes of text in a stored finding. Only broker nodes keep a larger one.
pub const STORED_BYTES_MAX: usize = 2_048; // limit: diagnostics

/// A finding about one client. The fields are those of `Finding` in the Diagnostics service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoredFinding {
    /// The name of the tenant.
    #[n(0)]
    pub tenant: String,
    /// Empty for an anonymous client.
    #[n(1)]
    pub device: String,
    /// Empty for a device.
    #[n(2)]
    pub client_id: String,
    /// Such as `cloned_credential`.
    #[n(3)]
    pub kind: String,
    /// The observation.
    #[n(4)]
    pub evidence: String,
    /// The recommended action.
    #[n(5)]
    pub next_step: String,
    /// The time of the first evidence, in milliseconds since the Unix epoch.
    #[n(6)]
    pub first_ms: u64,
    /// The time of the latest evidence.
    #[n(7)]
    pub last_ms: u64,
    /// The latest of the denied requests. It is stored under [`UpgradeRule::StoredCauses`](crate::UpgradeRule::StoredCauses).
    #[n(8)]
    pub denial: Option<DeniedRequest>,
}

impl StoredFinding {
    /// Returns the latest of the denied requests, also if the finding was stored without it.
    #[must_use]
    pub fn denied_request(&self) -> Option<DeniedRequest> {
        let from_text =
            || stored_text::denied_request(&self.evidence).filter(|_| self.kind == "policy_denials");
        self.denial.clone().or_else(from_text)
    }

    /// Whether the finding is within [`STORED_BYTES_MAX`].
    #[must_use]
    pub fn fits(&self) -> bool {
        let texts =
            [&self.tenant, &self.device, &self.client_id, &self.kind, &self.evidence, &self.next_step];
        texts.iter().map(|text| text.len()).sum::<usize>() <= STORED_BYTES_MAX
    }
}
