//! Queries over the rows. All queries through one reader see the same consistent state.
//!
//! Lists are returned in pages of at most [`PAGE_SIZE_MAX`] rows. A page token is the key after which the
//! next page begins, so concurrent insertions and deletions do not cause other rows to be repeated or
//! skipped.

mod admissions;
mod certificates;
pub mod crls;
pub mod dependents;
mod event_settings;
pub mod expiry;
pub mod jwt;
mod kept_fences;
pub mod lineages;
mod page;
mod passwords;
mod policies;
mod quotas;
pub(crate) mod renewals;
mod sealing_keys;
pub mod search;
mod select;
mod sign_ins;
mod snapshot;
mod subordinates;
mod tokens;
mod upkeep;
mod webhooks;

use minicbor::{Decode, Encode};

use crate::device_credential::DeviceCredential;
use crate::event::Denial;
use crate::external_authorities::ExternalAuthorities;
use crate::features::Feature;
use crate::idempotency::{IdempotentRequest, StoredOutcome};
use crate::ids::{CertificateId, Fingerprint, Millis, NodeId};
use crate::keys;
use crate::limits::{ADMINISTRATORS_MAX, DRAINED_MAX, JOIN_TOKENS_MAX, PAGE_SIZE_MAX};
use crate::names::{AdministratorName, AuthorityName, DeviceName, LabelKey, LabelValue, TenantName};
use crate::node_fence::NodeFence;
use crate::outcome::{Error, Outcome, Refusal};
pub use crate::records::AuditHead;
use crate::records::{
    Administrator, AuditEntry, Authority, AuthorityView, Cluster, Device, Drained, JoinToken, Node,
    Registration, SealedTicketKeys, Seat, Tenant,
};
use crate::restored::RestoreState;
use crate::settings::control::ControlSetting;
use crate::settings::{self, Settings};
use crate::state::{State, Status};
pub use admissions::AdmissionEvaluator;
pub(crate) use admissions::{chain, revoked_and_deleted};
pub use certificates::{
    CertificateFilter, CertificateStatuses, IssuerSearchKind, awaits_approval, certificate_by_fingerprint,
    certificate_by_id, certificate_statuses, certificates_by_serial, certificates_of_device,
    certificates_of_issuer, effective_state, list_certificates,
};
pub(crate) use certificates::{
    certificate_der, id_from_index_key, indexed, row_by_fingerprint, row_by_id, rows_of_index,
    stays_suspended,
};
pub use event_settings::{event_settings, events_since};
pub(crate) use kept_fences::oldest_kept_fences;
pub use kept_fences::{kept_fence, kept_fences};
pub(crate) use page::successor;
pub use page::{Page, PageToken};
pub use passwords::{PasswordFilter, list_passwords, password, password_by_fingerprint, passwords_of_device};
pub use policies::{
    attached, attachment_count, attachments, is_connect_allowed, policies, policies_in_force,
    policies_of_client, policy, policy_totals, topic_maps,
};
pub use quotas::{quota_settings, tenant_quota_settings};
use revoq_rows::{ReadError, Reader, decode_row};
pub use sealing_keys::{sealing_keys, values_to_reseal};
pub(crate) use select::expect_found;
pub use select::{SelectorMatches, select};
pub use sign_ins::{sign_in, sign_ins};
pub use snapshot::{SnapshotCursor, snapshot};
pub use subordinates::{authority_denial, authority_request, authority_requests};
pub use tokens::{TokenFilter, list_tokens, token, token_by_id, tokens_of_device};
pub(crate) use upkeep::{UpkeepRepairProgress, format_4_progress, horizon, repair};
pub use upkeep::{derives_denials, has_format_4, is_linked, is_migrated, needs_repair, next_to_link};
pub use webhooks::{webhook, webhooks};

/// The cluster's row counts, excluding deleted objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct ClusterRowCounts {
    #[n(0)]
    pub tenants: u64,
    #[n(1)]
    pub authorities: u64,
    #[n(2)]
    pub devices: u64,
    #[n(3)]
    pub certificates: u64,
    /// The size of the denied set.
    #[n(4)]
    pub denied: u64,
    #[n(5)]
    pub nodes: u64,
    #[n(6)]
    pub administrators: u64,
    #[n(7)]
    pub join_tokens: u64,
    /// The highest node id assigned so far.
    #[n(8)]
    pub last_node: NodeId,
    /// Absent from rows written before passwords were supported.
    #[cbor(n(9), default)]
    pub passwords: u64,
}

/// A tenant's row counts, excluding deleted objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct TenantRowCounts {
    #[n(0)]
    pub authorities: u64,
    #[n(1)]
    pub devices: u64,
    #[n(2)]
    pub certificates: u64,
    /// Absent from rows written before passwords were supported.
    #[cbor(n(3), default)]
    pub passwords: u64,
}

/// The credential of any kind with this fingerprint.
pub(crate) fn credential_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<DeviceCredential>, ReadError> {
    if let Some(certificate) = row_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(DeviceCredential::Certificate(Box::new(certificate))));
    }
    if let Some(password) = password_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(DeviceCredential::Password(Box::new(password))));
    }
    if let Some(identity) = jwt::identity_by_fingerprint(reader, fingerprint)? {
        return Ok(Some(DeviceCredential::Jwt(Box::new(identity))));
    }
    Ok(token(reader, fingerprint)?.map(|token| DeviceCredential::Token(Box::new(token))))
}

/// The stored outcome of a completed request. Refuses a key that a different request has used.
pub fn stored_outcome(
    reader: &dyn Reader,
    once: &IdempotentRequest,
    time: Millis,
) -> Result<Option<Outcome>, Error> {
    let stored: Option<StoredOutcome> = row(reader, &keys::request(&once.key))?;
    let Some(stored) = stored.filter(|stored| time < stored.until) else { return Ok(None) };
    if stored.request != once.request {
        // This text is frozen because `apply` writes it to the audit log.
        let remedy = "give each request a key of its own";
        return Err(
            Refusal::precondition("the idempotency key", "was that of another request", remedy).into()
        );
    }
    Ok(Some(stored.outcome))
}

/// The number of stored request outcomes.
pub(crate) fn stored_outcome_count(reader: &dyn Reader) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::stored_outcome_count())?.unwrap_or_default())
}

pub(crate) fn row<T: for<'b> Decode<'b, ()>>(
    reader: &dyn Reader,
    key: &[u8],
) -> Result<Option<T>, ReadError> {
    reader.get(key)?.map(|bytes| decode_row(key, &bytes)).transpose()
}

/// Decodes at most `limit` rows under a prefix.
pub(crate) fn rows<T: for<'b> Decode<'b, ()>>(
    reader: &dyn Reader,
    prefix: Vec<u8>,
    limit: usize,
) -> Result<Vec<T>, ReadError> {
    reader.scan_prefix(prefix, limit)?.iter().map(|(key, bytes)| decode_row(key, bytes)).collect()
}

/// The cluster; `None` before it is initialized.
pub fn cluster(reader: &dyn Reader) -> Result<Option<Cluster>, ReadError> {
    row(reader, &keys::cluster())
}

/// The cluster's row counts.
pub fn counts(reader: &dyn Reader) -> Result<ClusterRowCounts, ReadError> {
    Ok(row(reader, &keys::counts())?.unwrap_or_default())
}

/// A tenant's row counts.
pub fn tenant_counts(reader: &dyn Reader, name: &TenantName) -> Result<TenantRowCounts, ReadError> {
    Ok(row(reader, &keys::tenant_counts(name))?.unwrap_or_default())
}

/// The number of an authority's certificates, excluding deleted ones.
pub fn authority_count(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::authority_count(tenant, name))?.unwrap_or_default())
}

/// A tenant that is not deleted.
pub fn tenant(reader: &dyn Reader, name: &TenantName) -> Result<Option<Tenant>, ReadError> {
    let tenant: Option<Tenant> = row(reader, &keys::tenant(name))?;
    Ok(tenant.filter(|tenant| tenant.status.state != State::Deleted))
}

/// The tenants that are not deleted, by name.
pub fn list_tenants(
    reader: &dyn Reader,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Tenant>, ReadError> {
    page::list(reader, keys::table(keys::TENANTS), size, token, |key, bytes| {
        let tenant: Tenant = decode_row(key, bytes)?;
        Ok((tenant.status.state != State::Deleted).then_some(tenant))
    })
}

/// An authority that is not deleted.
pub fn authority(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<Authority>, ReadError> {
    let authority: Option<Authority> = row(reader, &keys::authority(tenant, name))?;
    Ok(authority.filter(|authority| authority.status.state != State::Deleted))
}

/// The authority with this certificate fingerprint, in any tenant.
pub fn authority_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Authority>, ReadError> {
    let name: Option<(TenantName, AuthorityName)> = row(reader, &keys::authority_fingerprint(fingerprint))?;
    name.map_or(Ok(None), |(tenant, name)| authority(reader, &tenant, &name))
}

/// All authorities of a tenant that are not deleted, ordered by name. The number of authorities per tenant is
/// limited.
pub fn list_authorities(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Authority>, ReadError> {
    let mut authorities: Vec<Authority> = rows(reader, keys::authorities(tenant), usize::MAX)?;
    authorities.retain(|authority| authority.status.state != State::Deleted);
    Ok(authorities)
}

/// The external authorities of all tenants.
pub fn external_authorities(reader: &dyn Reader) -> Result<ExternalAuthorities, ReadError> {
    let present = all_authorities(reader)?.into_iter().filter(|authority| authority.state != State::Deleted);
    Ok(ExternalAuthorities::from_authorities(present))
}

/// The authorities of all tenants, including the deleted ones.
pub fn all_authorities(reader: &dyn Reader) -> Result<Vec<AuthorityView>, ReadError> {
    let authorities: Vec<Authority> = rows(reader, keys::table(keys::AUTHORITIES), usize::MAX)?;
    Ok(authorities.iter().map(AuthorityView::from).collect())
}

/// The status of a credential's device. If the device is deleted, so is the credential, and the status does
/// not matter.
pub(crate) fn device_status(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &DeviceName,
) -> Result<Status, ReadError> {
    Ok(device(reader, tenant, name)?.map_or(Status::ACTIVE, |device| device.status))
}

/// Looks up a device.
pub fn device(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &DeviceName,
) -> Result<Option<Device>, ReadError> {
    row(reader, &keys::device(tenant, name))
}

/// The devices of a tenant by name, optionally filtered by label.
pub fn list_devices(
    reader: &dyn Reader,
    tenant: &TenantName,
    label: Option<(&LabelKey, &LabelValue)>,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Device>, ReadError> {
    let Some((key, value)) = label else {
        return page::list(reader, keys::devices(tenant), size, token, |key, bytes| {
            decode_row(key, bytes).map(Some)
        });
    };
    let prefix = keys::labelled(tenant, key, value);
    page::list(reader, prefix, size, token, |_, bytes| {
        let name: DeviceName = decode_row(b"la", bytes)?;
        device(reader, tenant, &name)
    })
}

/// The first devices whose names start with a prefix.
pub fn devices_named(
    reader: &dyn Reader,
    tenant: &TenantName,
    beginning: &str,
    limit: usize,
) -> Result<Vec<Device>, ReadError> {
    rows(reader, keys::devices_named(tenant, beginning), limit)
}

/// The effective value of a setting; `None` if the key is unknown.
pub fn setting(reader: &dyn Reader, key: &str) -> Result<Option<String>, ReadError> {
    let Some(definition) = settings::definitions().iter().find(|definition| definition.key == key) else {
        return Ok(None);
    };
    Ok(Some(row(reader, &keys::setting(key))?.unwrap_or_else(|| definition.unset.to_owned())))
}

/// The effective settings.
pub fn settings(reader: &dyn Reader) -> Result<Settings, ReadError> {
    let mut settings = Settings::default();
    for definition in settings::definitions() {
        if let Some(value) = setting(reader, definition.key)? {
            settings
                .set(definition.key, Some(&value))
                .map_err(|error| ReadError(format!("stored setting: {error}")))?;
        }
    }
    Ok(settings)
}

/// Looks up a node.
pub fn node(reader: &dyn Reader, id: NodeId) -> Result<Option<Node>, ReadError> {
    row(reader, &keys::node(id))
}

/// All nodes, ordered by id. A limit bounds their number.
pub fn nodes(reader: &dyn Reader) -> Result<Vec<Node>, ReadError> {
    rows(reader, keys::table(keys::NODES), usize::MAX)
}

/// Looks up whether a broker node is fenced.
pub fn node_fence(reader: &dyn Reader, id: NodeId) -> Result<Option<NodeFence>, ReadError> {
    row(reader, &keys::node_fence(id))
}

/// The broker nodes that get no lease, ordered by id. Removed nodes are among them until they have stopped.
pub fn node_fences(reader: &dyn Reader) -> Result<Vec<NodeFence>, ReadError> {
    rows(reader, keys::table(keys::NODE_FENCES), usize::MAX)
}

/// The broker nodes that are drained, by name.
pub fn drained(reader: &dyn Reader) -> Result<Vec<Drained>, ReadError> {
    rows(reader, keys::table(keys::DRAINED), DRAINED_MAX)
}

/// The node with this certificate.
pub fn node_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Node>, ReadError> {
    let id: Option<NodeId> = row(reader, &keys::node_fingerprint(fingerprint))?;
    id.map_or(Ok(None), |id| node(reader, id))
}

/// The administrator of this name that is bound to `tenant`, or the cluster-wide one for `None`.
pub fn administrator_within(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
    name: &AdministratorName,
) -> Result<Option<Administrator>, ReadError> {
    Ok(administrators_named(reader, name)?.into_iter().find(|one| one.tenant.as_ref() == tenant))
}

/// All administrators of this name: at most one per tenant, and one cluster-wide.
pub fn administrators_named(
    reader: &dyn Reader,
    name: &AdministratorName,
) -> Result<Vec<Administrator>, ReadError> {
    rows(reader, keys::administrator(name), usize::try_from(ADMINISTRATORS_MAX).unwrap_or(usize::MAX))
}

/// The administrator with this certificate.
pub fn administrator_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Administrator>, ReadError> {
    let name: Option<AdministratorName> = row(reader, &keys::administrator_fingerprint(fingerprint))?;
    let Some(name) = name else { return Ok(None) };
    Ok(administrators_named(reader, &name)?.into_iter().find(|one| one.fingerprint == *fingerprint))
}

/// All administrators, by name.
pub fn administrators(reader: &dyn Reader) -> Result<Vec<Administrator>, ReadError> {
    rows(reader, keys::table(keys::ADMINISTRATORS), usize::try_from(ADMINISTRATORS_MAX).unwrap_or(usize::MAX))
}

/// A certificate's registration. `None` for a certificate issued here, and for a certificate that the first
/// release registered and that has not been linked yet.
pub fn registration(
    reader: &dyn Reader,
    certificate: &CertificateId,
) -> Result<Option<Registration>, ReadError> {
    row(reader, &keys::registration(certificate))
}

/// Whether a feature is in use.
pub fn is_in_use(reader: &dyn Reader, feature: Feature) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::feature(feature.name()))?.is_some())
}

/// The names of the features in use; see [`features`](crate::features).
pub fn features(reader: &dyn Reader) -> Result<Vec<String>, ReadError> {
    let (from, to) = revoq_rows::prefix(keys::table(keys::FEATURES));
    let name = |(key, _): (Vec<u8>, Vec<u8>)| {
        let name = key[keys::FEATURES.len()..].strip_suffix(&[0]).map(<[u8]>::to_vec);
        let name = name.and_then(|name| String::from_utf8(name).ok());
        name.ok_or_else(|| ReadError(format!("key {} has no valid feature name", key.escape_ascii())))
    };
    reader.scan(&from, &to, usize::MAX)?.into_iter().map(name).collect()
}

/// The replica that bootstraps the message log; `None` until there is a log. It may have been removed since.
pub fn message_log_bootstrap_replica(reader: &dyn Reader) -> Result<Option<NodeId>, ReadError> {
    row(reader, &keys::message_log_bootstrap_replica())
}

/// The desired replica membership; empty if it was never set.
pub fn desired_replicas(reader: &dyn Reader) -> Result<Vec<Seat>, ReadError> {
    Ok(row(reader, &keys::desired_replicas())?.unwrap_or_default())
}

/// The state of a restore, until the lost cluster's audit log has been replayed.
pub fn restored(reader: &dyn Reader) -> Result<Option<RestoreState>, ReadError> {
    row(reader, &keys::restored())
}

/// A join token by the hash of its secret.
pub fn join_token(reader: &dyn Reader, hash: &[u8; 32]) -> Result<Option<JoinToken>, ReadError> {
    row(reader, &keys::join_token(hash))
}

/// All join tokens, so that the caller can compare them in constant time.
pub fn join_tokens(reader: &dyn Reader) -> Result<Vec<JoinToken>, ReadError> {
    rows(reader, keys::table(keys::JOIN_TOKENS), usize::try_from(JOIN_TOKENS_MAX).unwrap_or(usize::MAX))
}

/// The TLS session ticket keys.
pub fn ticket_keys(reader: &dyn Reader) -> Result<Option<SealedTicketKeys>, ReadError> {
    row(reader, &keys::ticket_keys())
}

/// The denial of a credential, caused by its own state or its device's.
pub fn denied(reader: &dyn Reader, fingerprint: &Fingerprint) -> Result<Option<Denial>, ReadError> {
    row(reader, &keys::denied(fingerprint))
}

/// The last audit entry's number and hash; `None` before the first.
pub fn audit_head(reader: &dyn Reader) -> Result<Option<AuditHead>, ReadError> {
    row(reader, &keys::audit_head())
}

/// The number and hash of the last pruned audit entry; 0 and the genesis hash if none was pruned.
pub fn audit_pruned(reader: &dyn Reader) -> Result<AuditHead, ReadError> {
    Ok(row(reader, &keys::audit_pruned())?.unwrap_or(AuditHead { number: 0, hash: crate::audit::GENESIS }))
}

/// The audit entries with a number above `after`, at most `limit`. Pruned entries are skipped.
pub fn audit(reader: &dyn Reader, after: u64, limit: usize) -> Result<Vec<AuditEntry>, ReadError> {
    // A scan from a pruned entry would step over every tombstone in the store.
    let from = keys::audit(after.max(audit_pruned(reader)?.number).saturating_add(1));
    let (_, to) = revoq_rows::prefix(keys::table(keys::AUDIT));
    let rows = reader.scan(&from, &to, limit.min(PAGE_SIZE_MAX))?;
    rows.iter().map(|(key, bytes)| decode_row(key, bytes)).collect()
}

/// The tenants that follow the CRL distribution points in their certificates, unless they are revoked or deleted.
pub fn crl_discovery_tenants(reader: &dyn Reader) -> Result<Vec<TenantName>, ReadError> {
    let (from, to) = revoq_rows::prefix(keys::table(keys::CRL_DISCOVERY));
    let mut names = Vec::new();
    for (key, _) in reader.scan(&from, &to, usize::MAX)? {
        let found = tenant(reader, &keys::tenant_of(&key)?)?;
        names.extend(found.filter(|found| found.status.state < State::Revoked).map(|found| found.name));
    }
    Ok(names)
}

/// The value of a setting that only replicas read.
pub fn control_setting(reader: &dyn Reader, setting: &ControlSetting) -> Result<String, ReadError> {
    Ok(row(reader, &keys::control_setting(setting.key))?.unwrap_or_else(|| setting.default.to_owned()))
}
