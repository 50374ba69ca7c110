//! [Row keys](crate::keys) for the cluster.
//!
//! | table | key | row |
//! |---|---|---|
//! | `cl` | | [`Cluster`](crate::Cluster) |
//! | `cg` | | [`AuthorityRenewals`](crate::cluster::authority::AuthorityRenewals) |
//! | `se` | key | value |
//! | `sh` | revision, key | the value of `lease` or `stale_grace` that the revision replaced |
//! | `so` | key | the value of a released setting that only replicas read |
//! | `sm` | tenant | its own value of `message_access` |
//! | `sv` | tenant (empty: the cluster) | the `events` setting |
//! | `sw` | scoped key | that key, and the value of a setting that broker nodes enforce |
//! | `sx` | scoped key | that key, and the value of a setting that only replicas read |
//! | `qu` | tenant (empty: the cluster) | [`QuotaSettings`](revoq_credentials::settings::quota::QuotaSettings) |
//! | `no` | node | [`Node`](revoq_credentials::Node) |
//! | `nf` | fingerprint | node |
//! | `ng` | node | the authority that it confirmed, and its renewed certificates |
//! | `nx` | node | [`NodeFence`](revoq_credentials::NodeFence) |
//! | `dr` | name of broker nodes | [`Drained`](revoq_credentials::Drained) |
//! | `ad` | administrator, and its tenant if the name is shared | [`Administrator`](revoq_credentials::Administrator) |
//! | `df` | fingerprint | administrator |
//! | `si` | fingerprint | [`ConsoleSignIn`](revoq_credentials::ConsoleSignIn) |
//! | `fk` | revision | [`KeptFence`](crate::KeptFence) |
//! | `fh` | | [`StoredFenceRange`](crate::StoredFenceRange) |
//! | `rs` | | the desired replicas |
//! | `mf` | | the replica that bootstraps the message log |
//! | `rq` | idempotency key | the request's outcome |
//! | `rx` | expiry time of the outcome, idempotency key | – |
//! | `nr` | | the number of stored outcomes |
//! | `rt` | hash of a tenant (empty: all tenants) | the number of its stored outcomes |
//! | `jt` | hash | [`JoinToken`](crate::JoinToken) |
//! | `tk` | | ticket keys |
//! | `kr` | | [`SealingKeys`](crate::cluster::key_rotation::SealingKeys) |

use revoq_credentials::settings::{EnforcedBy, Setting};
use revoq_credentials::{AdministratorName, Fingerprint, Millis, NodeId, NodeName, Revision, TenantName};

use crate::keys::{RowKeyBuilder, table};

pub(crate) fn cluster() -> Vec<u8> {
    table(*b"cl")
}

pub(crate) fn authority_renewals() -> Vec<u8> {
    table(*b"cg")
}

pub(crate) fn sealing_keys() -> Vec<u8> {
    table(*b"kr")
}

pub(crate) fn setting(key: &str) -> Vec<u8> {
    RowKeyBuilder::of(b"se").text(key).end()
}

pub(crate) fn control_setting(key: &str) -> Vec<u8> {
    RowKeyBuilder::of(b"so").text(key).end()
}

pub(crate) const MESSAGE_ACCESS: [u8; 2] = *b"sm";

pub(crate) fn message_access(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&MESSAGE_ACCESS).text(tenant.as_str()).end()
}

pub(crate) const EVENT_SETTINGS: [u8; 2] = *b"sv";

pub(crate) fn event_setting(tenant: Option<&TenantName>) -> Vec<u8> {
    RowKeyBuilder::of(&EVENT_SETTINGS).text(tenant.map_or("", TenantName::as_str)).end()
}

pub(crate) const NODE_SETTINGS: [u8; 2] = *b"sw";

pub(crate) fn setting_value(setting: &Setting, tenant: Option<&TenantName>) -> Vec<u8> {
    let table = match setting.enforced_by {
        EnforcedBy::Nodes => &NODE_SETTINGS,
        EnforcedBy::Replicas => b"sx",
    };
    RowKeyBuilder::of(table).text(setting.scoped_key(tenant)).end()
}

pub(crate) const QUOTAS: [u8; 2] = *b"qu";

pub(crate) fn quota(tenant: Option<&TenantName>) -> Vec<u8> {
    RowKeyBuilder::of(&QUOTAS).text(tenant.map_or("", TenantName::as_str)).end()
}

pub(crate) const NODES: [u8; 2] = *b"no";

pub(crate) fn node(id: NodeId) -> Vec<u8> {
    RowKeyBuilder::of(&NODES).number(id.0).end()
}

pub(crate) fn node_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"nf").bytes(&fingerprint.0).end()
}

pub(crate) fn node_renewals(id: NodeId) -> Vec<u8> {
    RowKeyBuilder::of(b"ng").number(id.0).end()
}

pub(crate) const NODE_FENCES: [u8; 2] = *b"nx";

pub(crate) fn node_fence(id: NodeId) -> Vec<u8> {
    RowKeyBuilder::of(&NODE_FENCES).number(id.0).end()
}

pub(crate) const DRAINED: [u8; 2] = *b"dr";

pub(crate) fn drained(name: &NodeName) -> Vec<u8> {
    RowKeyBuilder::of(&DRAINED).text(name).end()
}

pub(crate) const ADMINISTRATORS: [u8; 2] = *b"ad";

pub(crate) fn administrator(name: &AdministratorName) -> Vec<u8> {
    RowKeyBuilder::of(&ADMINISTRATORS).text(name).end()
}

/// The key of an administrator whose name is also used in another tenant. [`administrator`] is a prefix of
/// it.
pub(crate) fn administrator_within(name: &AdministratorName, tenant: Option<&TenantName>) -> Vec<u8> {
    RowKeyBuilder::of(&ADMINISTRATORS).text(name).text(tenant.map_or("", TenantName::as_str)).end()
}

pub(crate) fn administrator_fingerprint(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"df").bytes(&fingerprint.0).end()
}

pub(crate) const SIGN_INS: [u8; 2] = *b"si";

pub(crate) fn sign_in(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&SIGN_INS).bytes(&fingerprint.0).end()
}

pub(crate) const KEPT_FENCES: [u8; 2] = *b"fk";

pub(crate) fn kept_fence(revision: Revision) -> Vec<u8> {
    RowKeyBuilder::of(&KEPT_FENCES).number(revision.0).end()
}

pub(crate) fn kept_fences() -> Vec<u8> {
    table(*b"fh")
}

pub(crate) fn message_log_bootstrap_replica() -> Vec<u8> {
    table(*b"mf")
}

pub(crate) const REPLACED_SETTINGS: [u8; 2] = *b"sh";

pub(crate) fn replaced_setting(revision: Revision, key: &str) -> Vec<u8> {
    RowKeyBuilder::of(&REPLACED_SETTINGS).number(revision.0).text(key).end()
}

pub(crate) fn desired_replicas() -> Vec<u8> {
    table(*b"rs")
}

pub(crate) const JOIN_TOKENS: [u8; 2] = *b"jt";

pub(crate) fn join_token(hash: &[u8; 32]) -> Vec<u8> {
    RowKeyBuilder::of(&JOIN_TOKENS).bytes(hash).end()
}

pub(crate) fn request(key: &[u8; 32]) -> Vec<u8> {
    RowKeyBuilder::of(b"rq").bytes(key).end()
}

/// Stored request outcomes by expiry time; the idempotency key follows.
pub(crate) fn requests_until(time: Millis) -> Vec<u8> {
    RowKeyBuilder::of(b"rx").number(time.0).end()
}

pub(crate) fn request_until(until: Millis, key: &[u8; 32]) -> Vec<u8> {
    RowKeyBuilder(requests_until(until)).bytes(key).end()
}

pub(crate) fn stored_outcome_count() -> Vec<u8> {
    table(*b"nr")
}

pub(crate) fn tenant_outcome_count(tenant: Option<&Fingerprint>) -> Vec<u8> {
    RowKeyBuilder::of(b"rt").bytes(tenant.map_or(&[][..], |hash| &hash.0)).end()
}

pub(crate) fn ticket_keys() -> Vec<u8> {
    table(*b"tk")
}
