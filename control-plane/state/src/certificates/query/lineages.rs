//! Queries about [lineages](revoq_credentials::lineage).

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use revoq_credentials::lineage::{
    Exemption, HistoryGap, HistoryPosition, Lineage, LineageChange, LineageId, position_of,
};
use revoq_credentials::{
    AuthorityName, Certificate, Change, Fingerprint, PathDenial, State, TenantName, View,
};
use revoq_rows::{ReadError, Reader};

use crate::keys;
use crate::query::{AdmissionEvaluator, audit_head, renewals, row, rows};

/// The numbers of certificates with one lineage.
#[derive(Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LineageCounts {
    /// Those that have a row.
    #[n(0)]
    pub(crate) stored: u64,
    /// Those that are not permanently denied by fingerprint.
    #[n(1)]
    pub(crate) current: u64,
}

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

/// The stored state of the item that `change` concerns.
pub(crate) fn item(reader: &dyn Reader, change: &LineageChange) -> Result<Option<LineageChange>, ReadError> {
    row(reader, &keys::lineage_item(change))
}

pub(crate) fn of_certificate(reader: &dyn Reader, of: &Fingerprint) -> Result<Option<LineageId>, ReadError> {
    Ok(match item(reader, &LineageChange::Certificate(*of, None))? {
        Some(LineageChange::Certificate(_, id)) => id,
        _ => None,
    })
}

pub(crate) fn lineage(
    reader: &dyn Reader,
    tenant: &TenantName,
    id: LineageId,
) -> Result<Option<Box<Lineage>>, ReadError> {
    Ok(match item(reader, &LineageChange::Definition(tenant.clone(), id, None))? {
        Some(LineageChange::Definition(.., lineage)) => lineage,
        _ => None,
    })
}

pub(crate) fn exemption(
    reader: &dyn Reader,
    tenant: &TenantName,
    subject: &str,
) -> Result<Option<Exemption>, ReadError> {
    Ok(match item(reader, &LineageChange::Exemption(tenant.clone(), subject.to_owned(), None))? {
        Some(LineageChange::Exemption(.., exemption)) => exemption,
        _ => None,
    })
}

pub(crate) fn counts(
    reader: &dyn Reader,
    tenant: &TenantName,
    id: LineageId,
) -> Result<LineageCounts, ReadError> {
    Ok(row(reader, &keys::lineage_counts(tenant, id))?.unwrap_or_default())
}

/// The gaps in the cluster's history, oldest first. Empty if it was never recovered.
pub(crate) fn gaps(reader: &dyn Reader) -> Result<Vec<HistoryGap>, ReadError> {
    Ok(row(reader, &keys::history_gaps())?.unwrap_or_default())
}

/// The position of a certificate that is signed now.
pub fn position(reader: &dyn Reader) -> Result<HistoryPosition, ReadError> {
    Ok(HistoryPosition::new(&gaps(reader)?, audit_head(reader)?.map_or(0, |head| head.number)))
}

/// Whether a certificate may have existed in a history that a recovery lost.
pub(crate) fn may_have_lost_successors(
    reader: &dyn Reader,
    certificate: &Certificate,
) -> Result<bool, ReadError> {
    let gaps = gaps(reader)?;
    if gaps.is_empty() || renewals::is_registered(reader, certificate)? {
        return Ok(gaps.iter().any(|gap| certificate.not_before <= gap.end()));
    }
    let later = position_of(&certificate.serial).and_then(|position| position.later_gaps(&gaps));
    Ok(later.is_none_or(|later| !later.is_empty()))
}

/// A view of a tenant with all its lineages, and the id and issuer of each.
fn load(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<(View, Vec<(LineageId, AuthorityName)>), ReadError> {
    let definitions: Vec<LineageChange> = rows(reader, keys::lineages(tenant), usize::MAX)?;
    if definitions.is_empty() {
        return Ok(Default::default());
    }
    let mut admissions = AdmissionEvaluator::new(reader)?;
    admissions.load_tenant(tenant)?;
    let (mut view, mut all) = (admissions.view().clone(), Vec::new());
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
    for stored in rows(reader, keys::exemptions(scope), usize::MAX)? {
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

/// The number of transitions that are kept for lost certificates.
pub fn pending_transition_count(reader: &dyn Reader) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::pending_transition_count())?.unwrap_or_default())
}
