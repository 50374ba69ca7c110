//! Conversions of the changes from which broker nodes derive denials.

use revoq_credentials::lineage::{Exemption, HistoryGap, Lineage, LineageChange, LineageId, PredecessorPath};
use revoq_credentials::{AuthorityName, DeviceDenial, Millis, Revision, State, Status};

use super::ConvertError;
use super::values::{fingerprint, parse, parse_optional, revocation_reason, state, to_bytes};
use crate::v1;
use crate::v1::lineage_change::{self as wire, Change as Wire};

impl From<&DeviceDenial> for v1::DeviceDenial {
    fn from(DeviceDenial { tenant, name, status, was_deleted }: &DeviceDenial) -> v1::DeviceDenial {
        v1::DeviceDenial {
            tenant: tenant.to_string(),
            name: name.to_string(),
            state: v1::State::from(status.state).into(),
            reason: v1::RevocationReason::from(status.reason.unwrap_or_default()).into(),
            was_deleted: *was_deleted,
        }
    }
}

impl TryFrom<v1::DeviceDenial> for DeviceDenial {
    type Error = ConvertError;

    fn try_from(wire: v1::DeviceDenial) -> Result<DeviceDenial, ConvertError> {
        let state = state("device.state", wire.state)?;
        let reason = revocation_reason("device.reason", wire.reason)?;
        let before_suspension = (state == State::Suspended).then_some(State::Active);
        let status =
            Status::from_parts(state, before_suspension, (state == State::Revoked).then_some(reason));
        Ok(DeviceDenial {
            tenant: parse("device.tenant", &wire.tenant)?,
            name: parse("device.name", &wire.name)?,
            status: status.ok_or(ConvertError::missing("device.state"))?,
            was_deleted: wire.was_deleted,
        })
    }
}

impl From<&LineageChange> for v1::LineageChange {
    fn from(change: &LineageChange) -> v1::LineageChange {
        let change = match change {
            LineageChange::Definition(tenant, id, lineage) => Wire::Definition(wire::Definition {
                tenant: tenant.to_string(),
                lineage: id.0,
                issuer: lineage.as_ref().map_or_default(|of| of.issuer.to_string()),
                authorities: lineage.iter().flat_map(|of| &of.authorities).map(ToString::to_string).collect(),
                paths: lineage.iter().flat_map(|of| &of.paths).map(to_path).collect(),
            }),
            LineageChange::Certificate(of, id) => {
                Wire::Certificate(wire::Member { fingerprint: to_bytes(&of.0), lineage: id.map(|id| id.0) })
            }
            LineageChange::Exemption(tenant, subject, exemption) => Wire::Exemption(wire::Exemption {
                tenant: tenant.to_string(),
                subject: subject.clone(),
                state: exemption.map_or(v1::State::Unspecified, |of| of.state.into()).into(),
                is_from_upgrade: exemption.is_some_and(|of| of.is_from_upgrade),
            }),
            LineageChange::Gaps(gaps) => {
                let gap = |of: &HistoryGap| wire::Gap {
                    revision: of.revision.0,
                    from_ms: of.from.0,
                    until_ms: of.until.0,
                    opened_ms: of.opened.map(|time| time.0),
                    confirmed_ms: of.confirmed.map(|time| time.0),
                    last_entry: of.last_entry,
                    precedes_upgrade: of.precedes_upgrade,
                };
                Wire::Gaps(wire::Gaps { gaps: gaps.iter().map(gap).collect() })
            }
        };
        v1::LineageChange { change: Some(change) }
    }
}

impl TryFrom<v1::LineageChange> for LineageChange {
    type Error = ConvertError;

    fn try_from(wire: v1::LineageChange) -> Result<LineageChange, ConvertError> {
        Ok(match wire.change.ok_or(ConvertError::missing("lineage.change"))? {
            Wire::Definition(of) => {
                let authorities = names(&of.authorities)?;
                let paths = of.paths.iter().map(path).collect::<Result<_, _>>()?;
                let lineage = parse_optional("lineage.issuer", &of.issuer)?
                    .map(|issuer| Box::new(Lineage { issuer, authorities, paths }));
                LineageChange::Definition(
                    parse("lineage.tenant", &of.tenant)?,
                    LineageId(of.lineage),
                    lineage,
                )
            }
            Wire::Certificate(of) => LineageChange::Certificate(
                fingerprint("lineage.fingerprint", &of.fingerprint)?,
                of.lineage.map(LineageId),
            ),
            Wire::Exemption(of) => {
                let state = (of.state != 0).then(|| state("exemption.state", of.state)).transpose()?;
                let exemption = state.map(|state| Exemption { state, is_from_upgrade: of.is_from_upgrade });
                LineageChange::Exemption(parse("exemption.tenant", &of.tenant)?, of.subject, exemption)
            }
            Wire::Gaps(all) => {
                let gap = |of: &wire::Gap| HistoryGap {
                    revision: Revision(of.revision),
                    from: Millis(of.from_ms),
                    until: Millis(of.until_ms),
                    opened: of.opened_ms.map(Millis),
                    confirmed: of.confirmed_ms.map(Millis),
                    last_entry: of.last_entry,
                    precedes_upgrade: of.precedes_upgrade,
                };
                LineageChange::Gaps(all.gaps.iter().map(gap).collect())
            }
        })
    }
}

fn to_path(path: &PredecessorPath) -> wire::Path {
    wire::Path {
        sample: to_bytes(&path.sample),
        intermediates: path.intermediates.iter().map(|der| to_bytes(der)).collect(),
        authorities: path.authorities.iter().map(ToString::to_string).collect(),
        registered_revision: path.registered.0,
    }
}

fn path(wire: &wire::Path) -> Result<PredecessorPath, ConvertError> {
    Ok(PredecessorPath {
        sample: wire.sample.to_vec(),
        intermediates: wire.intermediates.iter().map(|der| der.to_vec().into()).collect(),
        authorities: names(&wire.authorities)?,
        registered: Revision(wire.registered_revision),
    })
}

fn names<T: FromIterator<AuthorityName>>(wire: &[String]) -> Result<T, ConvertError> {
    wire.iter().map(|name| parse("lineage.authorities", name)).collect()
}
