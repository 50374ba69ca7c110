//! The credentials that a change denies, according to its operation or its audit entries.

use revoq_credentials::{
    AuditEntry, AuthorityName, CrlSourceName, Revision, RevocationReason, RevokedSerial, Selector,
    TenantName, Transition, audit,
};
use revoq_rows::{ReadError, Reader};

use crate::command::Operation;
use crate::compat::replay;
use crate::query;

/// The credentials that a change denies.
#[derive(Debug, Clone)]
pub enum DenialTarget {
    /// Those that a suspension, revocation or deletion selects.
    Selected(Selector, Transition),
    /// The certificate with an unregistered serial number, and those below it.
    Serial(RevokedSerial),
    /// Those that a CRL source lists or locks out.
    Crl(TenantName, CrlSourceName),
    /// Any certificates of a tenant, because the entry of a repeated revocation does not state them.
    Unstated(TenantName),
    /// Any credentials of a tenant or of the cluster, because the audit entries were pruned.
    Pruned(Option<TenantName>),
}

impl DenialTarget {
    /// Returns `None` if the operation is not a denial of a selection or a serial number.
    pub fn of(operation: &Operation) -> Option<DenialTarget> {
        match operation {
            Operation::Transition { transition: Transition::Reactivate, .. } => None,
            Operation::Transition { selector, transition, .. } => {
                Some(DenialTarget::Selected(selector.clone(), *transition))
            }
            Operation::RevokeSerial { serial, .. } | Operation::RevokeUnseenSerial { serial, .. } => {
                Some(DenialTarget::Serial(serial.clone()))
            }
            _ => None,
        }
    }

    /// The targets of the command at `revision`, as far as they are within `scope`.
    pub fn at(
        reader: &dyn Reader,
        revision: Revision,
        scope: Option<&TenantName>,
    ) -> Result<Vec<DenialTarget>, ReadError> {
        if query::audit_pruned(reader)?.number > 0
            && query::audit(reader, 0, 1)?.first().is_none_or(|oldest| revision <= oldest.revision)
        {
            return Ok(vec![DenialTarget::Pruned(scope.cloned())]);
        }
        let mut targets = Vec::new();
        for entry in query::audit_at(reader, revision, usize::MAX)? {
            if scope.is_none() || audit::tenant(&entry).as_ref() == scope {
                targets.extend(DenialTarget::from_audit(reader, &entry)?);
            }
        }
        Ok(targets)
    }

    fn from_audit(reader: &dyn Reader, entry: &AuditEntry) -> Result<Option<DenialTarget>, ReadError> {
        if entry.outcome != "ok" {
            return Ok(DenialTarget::from_repeat(entry));
        }
        let Some((tenant, name)) = crl_source(entry) else {
            let operation = replay::action_for(entry).ok().and_then(|action| action.operation);
            return Ok(operation.as_ref().and_then(DenialTarget::of));
        };
        let is_denial = match entry.action.as_str() {
            "crl.begin" | "crl.entries" | "crl.import" => true,
            _ => query::crls::source(reader, &tenant, &name)?.is_some_and(|source| source.is_locked_out),
        };
        Ok(is_denial.then_some(DenialTarget::Crl(tenant, name)))
    }

    /// A denial that changed nothing may repeat an earlier one. Its entry has no record and no reason.
    fn from_repeat(entry: &AuditEntry) -> Option<DenialTarget> {
        let transition = match entry.action.as_str() {
            "suspend" => Transition::Suspend,
            "revoke" => Transition::Revoke(RevocationReason::default()),
            "delete" => Transition::Delete,
            _ => return None,
        };
        match replay::denial_from_text(entry) {
            Some(selector) => Some(DenialTarget::Selected(selector, transition)),
            None => audit::tenant(entry).filter(|_| entry.action == "revoke").map(DenialTarget::Unstated),
        }
    }

    /// Whether it selects by time of issue.
    pub fn is_by_time(&self) -> bool {
        matches!(self, DenialTarget::Selected(Selector::IssuedBefore { .. }, _))
    }

    /// Whether it includes certificates that the change does not name: those of a device, or successors.
    pub(super) fn is_indirect(&self) -> bool {
        use Selector::*;
        match self {
            DenialTarget::Selected(Device { .. } | Label { .. } | IssuedBefore { .. }, _)
            | DenialTarget::Crl(..)
            | DenialTarget::Unstated(_) => true,
            DenialTarget::Selected(Id(_) | Fingerprint(_) | Serial { .. } | Authority { .. }, transition) => {
                *transition != Transition::Revoke(RevocationReason::Superseded)
            }
            DenialTarget::Serial(serial) => serial.reason != RevocationReason::Superseded,
            DenialTarget::Selected(Tenant(_) | Password { .. } | Token(_) | DeviceTokens { .. }, _)
            | DenialTarget::Pruned(_) => false,
        }
    }

    /// The tenant in which certificates are selected by something that only their registration states.
    pub(super) fn by_registration(&self) -> Option<&TenantName> {
        match self {
            DenialTarget::Selected(
                Selector::Device { tenant, .. }
                | Selector::Label { tenant, .. }
                | Selector::IssuedBefore { tenant, .. },
                _,
            )
            | DenialTarget::Unstated(tenant) => Some(tenant),
            _ => None,
        }
    }

    /// The tenant in which certificates are selected by their path, and the authority on it, if one is named.
    pub(super) fn by_path(&self) -> Option<(&TenantName, Option<&AuthorityName>)> {
        match self {
            DenialTarget::Selected(
                Selector::Authority { tenant, name }
                | Selector::IssuedBefore { tenant, authority: Some(name), .. },
                _,
            ) => Some((tenant, Some(name))),
            _ => self.by_issuer().map(|tenant| (tenant, None)),
        }
    }

    /// The tenant in which certificates are selected by their issuer.
    pub(super) fn by_issuer(&self) -> Option<&TenantName> {
        match self {
            DenialTarget::Selected(Selector::Authority { tenant, .. }, _)
            | DenialTarget::Serial(RevokedSerial { tenant, .. })
            | DenialTarget::Crl(tenant, _)
            | DenialTarget::Unstated(tenant) => Some(tenant),
            DenialTarget::Selected(..) | DenialTarget::Pruned(_) => None,
        }
    }
}

fn crl_source(entry: &AuditEntry) -> Option<(TenantName, CrlSourceName)> {
    let (tenant, name) = entry.subject.strip_prefix("revocation list ")?.split_once('/')?;
    Some((tenant.parse().ok()?, name.parse().ok()?))
}
