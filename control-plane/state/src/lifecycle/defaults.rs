//! Gives tenants their initial policies, and moves a cluster to the defaults of release 0.8.0.
//!
//! Where the cluster relies on an earlier default, that becomes an explicit value, so that no client loses a right.

use revoq_credentials::policy::AttachedPolicy;
use revoq_credentials::records::AuditTarget;
use revoq_credentials::settings::table::ANONYMOUS;
use revoq_credentials::{
    AnonymousClientPolicy, Attachment, Authority, AuthorityView, Change, ClientCertificateMode, Policy,
    State, Tenant, TenantName,
};
use revoq_rows::{Reader as _, decode_row, prefix};

use crate::error::Error;
use crate::format::{AdoptionProgress, KeptDefault};
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{authorities, cluster, format, keys, logins, policies, tenants};

/// The number of tenants that one step reads.
const TENANTS_PER_STEP: usize = 64;
/// A step ends once it has about this many changes for broker nodes.
const CHANGES_PER_STEP: usize = 32;

pub(crate) fn create_tenant(
    transaction: &mut CommandTransaction<'_>,
    name: &TenantName,
    initial: &[AttachedPolicy],
) -> Result<OperationResult, Error> {
    let done = tenants::apply::create_tenant(transaction, name)?;
    let detail = attach(transaction, name, initial)?;
    if let Some(entry) = transaction.entries.last_mut() {
        entry.detail = detail;
    }
    Ok(done)
}

/// Stores and attaches policies without audit entries of their own. Returns the detail for an entry about all of them.
fn attach(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    all: &[AttachedPolicy],
) -> Result<String, Error> {
    let mut details = Vec::new();
    for AttachedPolicy { policy, clients } in all {
        policies::apply::insert(transaction, tenant, policy, clients)?;
        details.push(format!("policy {} for {clients}", policy.name));
    }
    Ok(details.join(", "))
}

/// Runs the next step. An unused tenant gets the `initial` policies, and one that relies on being open gets `open`.
pub(crate) fn adopt(
    transaction: &mut CommandTransaction<'_>,
    initial: &[AttachedPolicy],
    open: &Policy,
) -> Result<OperationResult, Error> {
    let AdoptionProgress { next, is_complete } = format::adoption_progress(transaction)?;
    if is_complete {
        return Ok(OperationResult::default());
    }
    let (first, end) = prefix(keys::table(tenants::keys::TENANTS));
    let rows = transaction.scan(&first.max(next), &end, TENANTS_PER_STEP + 1)?;
    for (index, (key, row)) in rows.into_iter().enumerate() {
        let Tenant { name, status, .. } = decode_row(&key, &row)?;
        let is_skipped = status.state >= State::Revoked;
        if index == TENANTS_PER_STEP || !(is_skipped || adopt_in(transaction, &name, initial, open)?) {
            transaction.put(keys::defaults(), &AdoptionProgress { next: key, is_complete: false });
            return Ok(OperationResult::one());
        }
    }
    adopt_anonymous(transaction)?;
    transaction.put(keys::defaults(), &AdoptionProgress { next: Vec::new(), is_complete: true });
    transaction.changes.push(Change::DenialByDefault);
    Ok(OperationResult::one())
}

/// Returns `false` if the step is full before the tenant is done. Repeating it is harmless.
fn adopt_in(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    initial: &[AttachedPolicy],
    open: &Policy,
) -> Result<bool, Error> {
    let authorities = authorities::query::list_authorities(transaction, tenant)?;
    let has_devices = tenants::query::tenant_counts(transaction, tenant)?.devices > 0;
    for authority in authorities.iter().filter(|_| has_devices) {
        if transaction.changes.len() >= CHANGES_PER_STEP {
            return Ok(false);
        }
        keep_several_keys(transaction, authority);
    }
    if policies::query::are_policies_in_force(transaction, tenant)? {
        return Ok(true);
    }
    let is_used = has_devices
        || authorities.iter().any(|authority| authority.first_use.is_some())
        || policies::query::policy_totals(transaction, tenant)?.0 > 0
        || !logins::query::jwt::issuers(transaction, tenant)?.is_empty()
        || cluster::query::settings(transaction)?.admits_anonymous();
    let detail =
        if is_used { keep_open(transaction, tenant, open)? } else { attach(transaction, tenant, initial)? };
    policies::runs::note_change(transaction, tenant)?;
    transaction.audit(format!("tenant {tenant}")).target(AuditTarget::tenant(tenant)).detail(detail);
    Ok(true)
}

fn keep_open(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    open: &Policy,
) -> Result<String, Error> {
    let mut policy = open.clone();
    let mut number = 1;
    while policies::query::policy(transaction, tenant, &policy.name)?.is_some() {
        number += 1;
        policy.name = format!("{}-{number}", open.name).parse().map_err(revoq_credentials::Refusal::from)?;
    }
    keep(transaction, &KeptDefault::OpenTenant(tenant.clone(), policy.name.clone()));
    attach(transaction, tenant, &[AttachedPolicy { policy, clients: Attachment::Tenant }])
}

/// The devices of a rule may get certificates for new keys from their CA.
fn keep_several_keys(transaction: &mut CommandTransaction<'_>, authority: &Authority) {
    let rule =
        authority.first_use.clone().filter(|rule| !rule.accepts_further_keys() && !rule.device().is_unique());
    let Some(rule) = rule.filter(|_| authority.status.state < State::Revoked) else { return };
    let Authority { tenant, name, .. } = authority;
    let kept = Authority { first_use: Some(rule.with_several_keys(true)), ..authority.clone() };
    transaction.put(authorities::keys::authority(tenant, name), &kept);
    transaction.changes.push(Change::Authority(AuthorityView::from(&kept)));
    transaction
        .audit(format!("authority {tenant}/{name}"))
        .target(AuditTarget::tenant(tenant))
        .detail("several keys".to_owned());
    keep(transaction, &KeptDefault::SeveralKeys(tenant.clone(), name.clone()));
}

/// `allow` has no effect while certificates are required, whereas `unchecked` also ignores wrong passwords.
fn adopt_anonymous(transaction: &mut CommandTransaction<'_>) -> Result<(), Error> {
    let settings = cluster::query::settings(transaction)?;
    match (settings.anonymous, settings.client_certificate) {
        (AnonymousClientPolicy::Refuse, _) => {}
        (before @ AnonymousClientPolicy::Allow, ClientCertificateMode::Required) => {
            let key = ANONYMOUS.key.to_owned();
            let value = AnonymousClientPolicy::Refuse.to_string();
            transaction.put(cluster::keys::setting(&key), &value);
            transaction.audit(format!("setting {key}")).before(before.to_string()).after(value.clone());
            transaction.changes.push(Change::Setting { key, value });
        }
        _ => keep(transaction, &KeptDefault::Anonymous),
    }
    Ok(())
}

fn keep(transaction: &mut CommandTransaction<'_>, default: &KeptDefault) {
    transaction.put(default.key(), default);
}
