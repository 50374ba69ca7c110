//! Divides a replica's concurrent requests or streams among tenants and cluster administrators.

use revoq_credentials::TenantName;
use revoq_limits::{FairSemaphore, Permit};

/// A pool whose holders are tenants, and `None` for cluster administrators.
pub type SharedSlots = FairSemaphore<Option<TenantName>>;

/// A part of a pool, which is returned when this is dropped.
pub type Slot = Permit<Option<TenantName>>;
