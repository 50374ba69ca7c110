//! Tenants, and the settings of the cluster and of each tenant.

use revoq_api::AdminAction;
use revoq_credentials::TenantName;
use revoq_credentials::settings::table::{OUTBOUND_ALLOW, REVOCATION_THRESHOLD};
use revoq_credentials::settings::{Setting, table};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::{Operation, query};

use super::export::TenantExport;
use super::rehearsal::{Commit, Compared, Difference, Obstacle, Rehearsal, Target};
use crate::access::AccessTarget;
use crate::admin::AdminOperations;
use crate::admin::cluster::settings::{all_settings, newly_rejected_sessions, with_all_valid_values};
use crate::admin::cluster::{setting_values, warnings};

/// Returns the settings that differ from their defaults.
pub(super) fn export_cluster(reader: &dyn Reader) -> Result<Vec<v1::Declaration>, ReadError> {
    let changed = all_settings(reader, None, true)?.into_iter().filter(|one| one.value != one.default);
    let declare = |one: v1::Setting| v1::Declaration {
        name: one.key,
        object: Some(Object::Setting(one.value)),
        ..Default::default()
    };
    Ok(changed.map(declare).collect())
}

pub(super) fn export(export: &mut TenantExport<'_>) -> Result<(), ReadError> {
    let reader = export.reader;
    let tenant = export.tenant;
    export.add(tenant.as_str(), describe_tenant(has_discovery(reader, tenant)?), None);
    for (key, value) in own_settings(reader, tenant)? {
        export.add(&key, Object::Setting(value), None);
    }
    Ok(())
}

pub(super) fn compare_tenant<'a>(
    rehearsal: &mut Rehearsal,
    Target { tenant, remove, .. }: &Target<'a>,
    declared: v1::TenantDeclaration,
) -> Compared<'a> {
    if *remove {
        return Err(Error::Precondition("delete a tenant with `revoqctl tenant delete`".to_owned()).into());
    }
    let exists = query::tenant(rehearsal, tenant)?.is_some();
    let before = exists && has_discovery(rehearsal, tenant)?;
    let enabled = declared.crl_discovery.unwrap_or(before && !rehearsal.prune);
    let mut operations = Vec::new();
    if !exists {
        operations.push(Operation::CreateTenant { name: tenant.clone() });
    }
    if enabled != before {
        operations.push(Operation::SetCrlDiscovery { tenant: tenant.clone(), enabled });
    }
    if operations.is_empty() {
        return Ok(None);
    }
    let before = exists.then(|| describe_tenant(before));
    let after = Some(describe_tenant(enabled));
    Ok(Some(Difference::new(before, after, rehearsal.propose(operations)?)))
}

impl AdminOperations {
    /// `tenant` is `None` for a setting of the cluster.
    pub(super) async fn compare_setting<'a>(
        &'a self,
        rehearsal: &mut Rehearsal,
        target: &Target<'a>,
        tenant: Option<&TenantName>,
        value: &str,
    ) -> Compared<'a> {
        let key = target.name.clone();
        let scoped = self.acting_for(&self.caller().clone().limited_to(tenant.cloned()));
        let setting = setting_values::find(&key, Some(value))?;
        if tenant.is_none() {
            scoped.permit_on(AdminAction::SetSetting, AccessTarget::Cluster)?;
        } else if !setting.is_per_tenant() {
            return Err(Error::invalid("setting", key, "it can only be set for the whole cluster").into());
        }
        // A tenant's file need not repeat the plan that its provider has set.
        if target.remove && self.caller().bound_to().is_some() && !setting.is_chosen_by_tenant() {
            return Ok(None);
        }
        let value =
            (!target.remove).then(|| setting_values::canonical(setting, value.to_owned())).transpose()?;
        let before = value_of(rehearsal, tenant, setting)?;
        let old = query::settings(rehearsal)?;
        if target.remove && key == REVOCATION_THRESHOLD.key && before.as_deref() != Some(setting.default) {
            let reason = "a truncated file must not remove this guard; to do so, declare it as \"none\"";
            return Err(Obstacle::Withheld(reason.to_owned()));
        }
        let (reach, operation) = scoped.setting_change(setting, value.clone(), None);
        rehearsal
            .perform(&operation)
            .map_err(|error| with_all_valid_values(error, &key, value.as_deref()))?;
        let after = value_of(rehearsal, tenant, setting)?;
        if before == after {
            return Ok(None);
        }
        scoped.permit_on(AdminAction::SetSetting, reach)?;
        let new = query::settings(rehearsal)?;
        rehearsal.cuts.filters.extend(newly_rejected_sessions(&old, &new).map(|filter| (filter, false)));
        if rehearsal.dry_run && warnings::of_settings(&new) != warnings::of_settings(&old) {
            rehearsal.warnings.extend(warnings::of_settings(&new));
        }
        if rehearsal.dry_run && key == OUTBOUND_ALLOW.key {
            rehearsal.warnings.extend(self.rehearse_allow_list(target.permit, value.clone()).await?);
        }
        let request = v1::SetSettingRequest { key, value: value.unwrap_or_default(), before: None };
        let commit = Commit::Call(Box::pin(async move { Ok(scoped.set_setting(request).await?) }));
        Ok(Some(Difference::new(before.map(Object::Setting), after.map(Object::Setting), commit)))
    }
}

fn describe_tenant(has_discovery: bool) -> Object {
    Object::TenantOptions(v1::TenantDeclaration { crl_discovery: has_discovery.then_some(true) })
}

fn has_discovery(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(query::crl_discovery_tenants(reader)?.contains(tenant))
}

/// The effective value for the cluster, or the tenant's own value.
fn value_of(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
    setting: &Setting,
) -> Result<Option<String>, ReadError> {
    match tenant {
        Some(_) => query::stored_setting(reader, setting, tenant),
        None => query::setting(reader, setting, None).map(Some),
    }
}

fn own_settings(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<(String, String)>, ReadError> {
    let mut own = Vec::new();
    for setting in table::ALL {
        own.extend(
            query::stored_setting(reader, setting, Some(tenant))?
                .map(|value| (setting.key.to_owned(), value)),
        );
    }
    Ok(own)
}
