//! The denials that successors inherit through their [lineages](revoq_credentials::lineage).

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::lineage::{Exemption, LineageChange, LineageId};
use revoq_credentials::{AuthorityName, Change, PathDenial, State, TenantName, View};
use revoq_rows::{ReadError, Reader};

use super::AdmissionEvaluator;
use crate::certificates;
use crate::certificates::query::lineages::counts;
use crate::read::rows;

/// The successors with one lineage, after a change that affects them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AffectedSuccessors {
    /// The tenant.
    pub tenant: TenantName,
    /// The lineage.
    pub lineage: LineageId,
    /// The state that they inherit.
    pub state: State,
    /// Their number.
    pub certificates: u64,
}

/// A view of a tenant with all its lineages, and the id and issuer of each.
fn load(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<(View, Vec<(LineageId, AuthorityName)>), ReadError> {
    let definitions: Vec<LineageChange> = rows(reader, certificates::keys::lineages(tenant), usize::MAX)?;
    if definitions.is_empty() {
        return Ok(Default::default());
    }
    let mut admissions = AdmissionEvaluator::new(reader)?;
    admissions.load_tenant(tenant)?;
    let mut view = admissions.view().clone();
    let mut all = Vec::new();
    for definition in definitions {
        if let LineageChange::Definition(_, id, Some(lineage)) = &definition {
            all.push((*id, lineage.issuer.clone()));
        }
        view.change(&Change::Lineage(definition));
    }
    Ok((view, all))
}

/// The denied lineages of an authority's certificates.
pub(crate) fn denied(
    reader: &dyn Reader,
    tenant: &TenantName,
    authority: &AuthorityName,
) -> Result<BTreeMap<LineageId, PathDenial>, ReadError> {
    let (view, all) = load(reader, tenant)?;
    let own = all.into_iter().filter(|(_, issuer)| issuer == authority);
    Ok(own.filter_map(|(id, _)| Some((id, view.lineage_denial(tenant, id)?))).collect())
}

/// The authorities that issued successors whose lineage is permanently denied.
pub(crate) fn issuers_of_ended(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<BTreeSet<AuthorityName>, ReadError> {
    let (view, all) = load(reader, tenant)?;
    let has_ended = |id| view.lineage_denial(tenant, id).is_some_and(|denial| denial.ends_sessions());
    Ok(all.into_iter().filter(|(id, _)| has_ended(*id)).map(|(_, issuer)| issuer).collect())
}

/// The successors whose state would change only because of their predecessors' authority paths.
pub fn affected_by(reader: &dyn Reader, changes: &[Change]) -> Result<Vec<AffectedSuccessors>, ReadError> {
    let mut affected = Vec::new();
    for tenant in changes.iter().filter_map(tenant_of_path_change).collect::<BTreeSet<_>>() {
        let (before, all) = load(reader, tenant)?;
        let mut after = before.clone();
        for change in changes.iter().filter(|change| tenant_of_path_change(change) == Some(tenant)) {
            after.change(change);
        }
        for (lineage, issuer) in all {
            let state = |denial: Option<PathDenial>| denial.map_or(State::Active, |denial| denial.state());
            let own = |view: &View| {
                state(view.hierarchy(tenant).and_then(|of| of.denial(tenant, Some(&issuer), None)))
            };
            let [old, state] = [&before, &after].map(|view| state(view.lineage_denial(tenant, lineage)));
            if state != old && own(&before) == own(&after) {
                let certificates = counts(reader, tenant, lineage)?.current;
                affected.push(AffectedSuccessors { tenant: tenant.clone(), lineage, state, certificates });
            }
        }
    }
    Ok(affected)
}

fn tenant_of_path_change(change: &Change) -> Option<&TenantName> {
    match change {
        Change::Authority(authority) => Some(&authority.tenant),
        Change::SerialRevoked(revoked) => Some(&revoked.tenant),
        Change::IssuerHold(hold) => Some(&hold.tenant),
        Change::Intermediate(intermediate) => Some(&intermediate.tenant),
        Change::Lineage(LineageChange::Exemption(tenant, ..)) => Some(tenant),
        _ => None,
    }
}

/// The denials from before format 4 that do not reach their successors, each with the number of those.
pub fn spared_by_upgrade(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Vec<(String, u64)>, ReadError> {
    let mut subjects: BTreeMap<TenantName, Vec<String>> = BTreeMap::new();
    for stored in rows(reader, certificates::keys::exemptions(scope), usize::MAX)? {
        if let LineageChange::Exemption(tenant, subject, Some(Exemption { is_from_upgrade: true, .. })) =
            stored
        {
            subjects.entry(tenant).or_default().push(subject);
        }
    }
    let mut spared: BTreeMap<String, u64> = BTreeMap::new();
    for (tenant, subjects) in subjects {
        let (view, all) = load(reader, &tenant)?;
        let mut strict = view.clone();
        for subject in subjects {
            strict.change(&Change::Lineage(LineageChange::Exemption(tenant.clone(), subject, None)));
        }
        for (id, _) in all.into_iter().filter(|(id, _)| view.lineage_denial(&tenant, *id).is_none()) {
            if let Some(denial) = strict.lineage_denial(&tenant, id) {
                *spared.entry(denial.to_string()).or_default() += counts(reader, &tenant, id)?.current;
            }
        }
    }
    Ok(spared.into_iter().filter(|(_, certificates)| *certificates > 0).collect())
}
