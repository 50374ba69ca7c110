//! The credential that stands for all JWTs of one device.

use minicbor::{Decode, Encode};

use crate::ids::{Fingerprint, Millis, Revision};
use crate::limits::JWT_CLOCK_SKEW_MS;
use crate::names::{DeviceName, TenantName};
use crate::state::Status;

/// All JWTs that name a device. Every device of a tenant with an issuer has this credential, so that selectors
/// also reach JWTs that were never presented. Its row is written at its first use or state change, even
/// if the tenant has no issuer yet.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JwtIdentity {
    /// The tenant.
    #[n(0)]
    pub tenant: TenantName,
    /// The device.
    #[n(1)]
    pub device: DeviceName,
    /// The number of deleted identities with this device name.
    #[n(2)]
    pub generation: u64,
    /// After a deletion, the time that `iat` must exceed.
    #[n(3)]
    pub issued_after: Option<Millis>,
    /// The identity's own status, regardless of its device's.
    #[n(4)]
    pub status: Status,
    /// When a JWT was first used to authenticate.
    #[n(5)]
    pub first_used: Option<Millis>,
    /// When a JWT was last used. Approximate, because broker nodes report usage in batches.
    #[n(6)]
    pub last_used: Option<Millis>,
    /// The revision of the last state change.
    #[n(7)]
    pub revision: Revision,
}

impl JwtIdentity {
    /// The identity of a device that has never sent a JWT.
    pub fn unused(tenant: &TenantName, device: &DeviceName) -> JwtIdentity {
        JwtIdentity {
            tenant: tenant.clone(),
            device: device.clone(),
            generation: 0,
            issued_after: None,
            status: Status::INACTIVE,
            first_used: None,
            last_used: None,
            revision: Revision::default(),
        }
    }

    /// The identity that replaces this one when it is deleted. It excludes every JWT that was valid by then.
    pub fn successor(&self, deleted: Millis) -> JwtIdentity {
        JwtIdentity {
            generation: self.generation + 1,
            issued_after: self.issued_after.max(Some(deleted.plus(JWT_CLOCK_SKEW_MS))),
            ..JwtIdentity::unused(&self.tenant, &self.device)
        }
    }

    /// The fingerprint, which identifies the credential in the denied set.
    pub fn fingerprint(&self) -> Fingerprint {
        super::fingerprint("device", (&self.tenant, &self.device, self.generation))
    }
}
