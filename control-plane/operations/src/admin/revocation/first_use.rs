//! Warns of the ways in which a transition by label or time interacts with first-use rules.

use std::collections::HashSet;

use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{Authority, AuthorityName, Selector, TenantName, Transition};
use revoq_rows::{ReadError, Reader};
use revoq_state::{Operation, plan, query};

use crate::admin::cluster::warnings::format_truncated_list;

/// Warns that a denial by label misses the certificates that a rule has yet to register, or that a reactivation also
/// approves those that a rule has registered. Until the upgrade is final, a denial by time misses them too.
pub(super) fn warning(reader: &dyn Reader, operation: &Operation) -> Result<Option<String>, ReadError> {
    let Operation::Transition { selector, transition, .. } = operation else { return Ok(None) };
    let (tenant, top) = match selector {
        Selector::Label { tenant, .. } => (tenant, None),
        Selector::IssuedBefore { tenant, authority, .. } => (tenant, authority.as_ref()),
        _ => return Ok(None),
    };
    let is_reactivation = *transition == Transition::Reactivate;
    if !is_reactivation
        && matches!(selector, Selector::IssuedBefore { .. })
        && query::registers_on_first_use(reader, tenant)?
    {
        return Ok(None);
    }
    let mut authorities = query::list_authorities(reader, tenant)?;
    authorities.retain(|authority| {
        let rule = authority.first_use.as_ref().filter(|_| !authority.status.state.is_denied());
        rule.is_some_and(|rule| rule.needs_approval() == is_reactivation)
    });
    if let Some(top) = top.filter(|_| !authorities.is_empty()) {
        retain_at_or_below(reader, tenant, top, &mut authorities)?;
    }
    let name = match &authorities[..] {
        [] => return Ok(None),
        [only] => only.name.as_str(),
        _ => "NAME",
    };
    let names = format_truncated_list(authorities.iter().map(|authority| &authority.name));
    let flag = if *tenant == TenantName::default() { String::new() } else { format!(" --tenant {tenant}") };
    Ok(Some(if is_reactivation {
        format!(
            "this both lifts suspensions and approves the selected certificates that await approval (authority \
             {names}): to approve without lifting a suspension, use `revoqctl certificate approve --authority \
             {name}{flag}`"
        )
    } else {
        format!(
            "this does not reach certificates that have never connected, which are still accepted on first use \
             (authority {names}). To hold them for approval, run `revoqctl authority registration {name} \
             on-approval{flag}`. To revoke them by serial number, run `revoqctl certificate revoke --issuer CA_FILE \
             --from CSV_FILE{flag}`"
        )
    }))
}

/// Keeps `top` and the authorities below it. Matching names suffice for a warning, so no signature is verified.
fn retain_at_or_below(
    reader: &dyn Reader,
    tenant: &TenantName,
    top: &AuthorityName,
    authorities: &mut Vec<Authority>,
) -> Result<(), ReadError> {
    let top_summary = query::authority(reader, tenant, top)?.and_then(|top| CertificateSummary::of(&top.der));
    let mut issuers: Vec<_> = top_summary.iter().map(|top| top.subject).collect();
    let known = plan::known_issuers(reader, tenant)?;
    let known: Vec<_> = known.iter().filter_map(|der| CertificateSummary::of(der)).collect();
    let mut subjects = HashSet::new();
    while let Some(issuer) = issuers.pop() {
        if subjects.insert(issuer) {
            issuers.extend(known.iter().filter(|ca| ca.issuer == issuer).map(|ca| ca.subject));
        }
    }
    let is_below = |der: &[u8]| CertificateSummary::of(der).is_some_and(|ca| subjects.contains(&ca.issuer));
    authorities.retain(|authority| authority.name == *top || is_below(&authority.der));
    Ok(())
}
