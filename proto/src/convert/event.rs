//! Conversions of events and their changes.
use prost::Message as _;
use revoq_credentials::subordinate::IssuerChain;
use revoq_credentials::{
    Attachment, AuthorityView, Change, Denial, Drained, Event, LabelChange, Millis, NodeId, Peer, PolicyName,
    Rebalance, Revision, RevocationReason, RevokedSerial, SealedTicketKeys, State, TenantName,
};

use super::values::{fingerprint, parse, revocation_reason, serial, state, to_bytes};
use super::{ConvertError, policies};
use crate::v1;
use crate::v1::change::Change as Wire;

/// Converts an event for a broker. `open` unseals ticket keys; if it returns `None`, that change is omitted.
pub fn event_for_broker(
    event: &Event,
    open: &mut dyn FnMut(&SealedTicketKeys) -> Option<v1::TicketKeys>,
) -> v1::Event {
    v1::Event {
        revision: event.revision.0,
        time_ms: event.time.0,
        actor: event.actor.clone(),
        action: event.action.clone(),
        changes: event.changes.iter().filter_map(|change| change_for_broker(change, open)).collect(),
    }
}

/// Converts an event for an administrator, omitting ticket keys.
#[must_use]
pub fn event_for_administrator(event: &Event) -> v1::Event {
    event_for_broker(event, &mut |_| None)
}

/// Converts one change as [`event_for_broker`] does. A snapshot is a list of such changes.
pub fn change_for_broker(
    change: &Change,
    open: &mut dyn FnMut(&SealedTicketKeys) -> Option<v1::TicketKeys>,
) -> Option<v1::Change> {
    let wire = match change {
        Change::Denied(denial) => Wire::Denied(denied(denial)),
        Change::Allowed(fingerprint) => {
            Wire::Allowed(v1::change::Allowed { fingerprint: to_bytes(&fingerprint.0) })
        }
        Change::Device(device) => Wire::Device(device.into()),
        Change::Lineage(change) => Wire::Lineage(change.into()),
        Change::Tenant { name, state, created } => Wire::Tenant(v1::Tenant {
            name: name.to_string(),
            state: v1::State::from(*state).into(),
            created_ms: created.0,
        }),
        Change::Authority(authority) => Wire::Authority(authority.into()),
        Change::SerialRevoked(revoked) => Wire::SerialRevoked(revoked.into()),
        Change::IssuerHold(hold) => Wire::IssuerHold(hold.as_ref().into()),
        Change::Intermediate(ca) => Wire::Intermediate(ca.into()),
        Change::DenialByDefault => Wire::DenialByDefault(true),
        Change::Horizon(time) => Wire::HorizonMs(time.0),
        Change::Labels(change) => Wire::LabelsChanged(change.into()),
        Change::Setting { key, value } => {
            Wire::Setting(v1::change::Setting { key: key.clone(), value: value.clone() })
        }
        Change::Registered(fingerprint) => {
            Wire::Registered(v1::change::Registered { fingerprint: to_bytes(&fingerprint.0) })
        }
        Change::NodeRemoved(node) => Wire::NodeRemoved(v1::change::NodeRemoved { node: node.0 }),
        Change::TicketKeys(sealed) => Wire::TicketKeys(open(sealed)?),
        Change::Peer(peer) => Wire::Peer(peer.into()),
        Change::PeerGone(node) => Wire::PeerGone(v1::change::PeerGone { node: node.0 }),
        Change::Drained(Drained { name, since, duration_ms }) => Wire::Drained(v1::change::Drained {
            name: name.to_string(),
            since_ms: since.0,
            duration_ms: *duration_ms,
        }),
        Change::Undrained(name) => Wire::Undrained(v1::change::Undrained { name: name.to_string() }),
        Change::Rebalance(Rebalance { share, duration_ms }) => {
            Wire::Rebalance(v1::change::Rebalance { share: *share, duration_ms: *duration_ms })
        }
        Change::Policy(tenant, policy) => Wire::Policy(policies::to_policy(tenant, policy)),
        Change::TopicMap(tenant, map) => Wire::TopicMap(policies::to_topic_map(tenant, map)),
        Change::TopicMapGone(tenant, map) => Wire::TopicMapGone(policies::to_topic_map(tenant, map)),
        Change::PolicyGone(tenant, name) => {
            Wire::PolicyGone(v1::change::PolicyGone { tenant: tenant.to_string(), name: name.to_string() })
        }
        Change::Attached(tenant, policy, attachment) => {
            Wire::PolicyAttached(attached(tenant, policy, attachment, true))
        }
        Change::Detached(tenant, policy, attachment) => {
            Wire::PolicyAttached(attached(tenant, policy, attachment, false))
        }
    };
    Some(v1::Change { change: Some(wire) })
}

fn attached(
    tenant: &TenantName,
    policy: &PolicyName,
    attachment: &Attachment,
    attached: bool,
) -> v1::change::PolicyAttached {
    let tenant = tenant.to_string();
    let policy = policy.to_string();
    v1::change::PolicyAttached { tenant, policy, clients: Some(attachment.into()), attached }
}

fn denied(denial: &Denial) -> v1::change::Denied {
    v1::change::Denied {
        fingerprint: to_bytes(&denial.fingerprint.0),
        state: v1::State::from(denial.state).into(),
        reason: denial.reason.map_or(v1::RevocationReason::Unspecified, Into::into).into(),
        not_after_ms: denial.not_after.0,
    }
}

impl TryFrom<v1::Event> for Event {
    type Error = ConvertError;

    fn try_from(wire: v1::Event) -> Result<Event, ConvertError> {
        Ok(Event {
            revision: Revision(wire.revision),
            time: Millis(wire.time_ms),
            actor: wire.actor,
            action: wire.action,
            changes: wire.changes.into_iter().map(Change::try_from).collect::<Result<_, _>>()?,
        })
    }
}

impl TryFrom<v1::Change> for Change {
    type Error = ConvertError;

    fn try_from(wire: v1::Change) -> Result<Change, ConvertError> {
        Ok(match wire.change.ok_or(ConvertError::missing("change"))? {
            Wire::Denied(denied) => Change::Denied(denied.try_into()?),
            Wire::Allowed(of) => Change::Allowed(fingerprint("allowed.fingerprint", &of.fingerprint)?),
            Wire::Device(device) => Change::Device(device.try_into()?),
            Wire::Lineage(change) => Change::Lineage(change.try_into()?),
            Wire::Tenant(tenant) => Change::Tenant {
                name: parse("tenant.name", &tenant.name)?,
                state: state("tenant.state", tenant.state)?,
                created: Millis(tenant.created_ms),
            },
            Wire::Authority(authority) => Change::Authority(AuthorityView::try_from(authority)?),
            Wire::SerialRevoked(revoked) => Change::SerialRevoked((&revoked).try_into()?),
            Wire::IssuerHold(hold) => Change::IssuerHold(Box::new((&hold).try_into()?)),
            Wire::Intermediate(ca) => Change::Intermediate((&ca).try_into()?),
            Wire::DenialByDefault(_) => Change::DenialByDefault,
            Wire::HorizonMs(time) => Change::Horizon(Millis(time)),
            Wire::LabelsChanged(change) => Change::Labels(change.try_into()?),
            Wire::Setting(setting) => Change::Setting { key: setting.key, value: setting.value },
            Wire::Registered(of) => {
                Change::Registered(fingerprint("registered.fingerprint", &of.fingerprint)?)
            }
            Wire::NodeRemoved(removed) => Change::NodeRemoved(NodeId(removed.node)),
            Wire::TicketKeys(keys) => Change::TicketKeys(SealedTicketKeys(keys.encode_to_vec())),
            Wire::Peer(peer) => Change::Peer(peer.try_into()?),
            Wire::PeerGone(gone) => Change::PeerGone(NodeId(gone.node)),
            Wire::Drained(of) => Change::Drained(Drained {
                name: parse("drained.name", &of.name)?,
                since: Millis(of.since_ms),
                duration_ms: of.duration_ms,
            }),
            Wire::Undrained(of) => Change::Undrained(parse("undrained.name", &of.name)?),
            Wire::Rebalance(v1::change::Rebalance { share, duration_ms }) => {
                Change::Rebalance(Rebalance { share, duration_ms })
            }
            Wire::Policy(policy) => {
                let (tenant, policy) = policies::policy(&policy)?;
                Change::Policy(tenant, policy)
            }
            Wire::TopicMap(map) => {
                let (tenant, map) = policies::topic_map(&map)?;
                Change::TopicMap(tenant, map)
            }
            Wire::TopicMapGone(map) => {
                let (tenant, map) = policies::topic_map(&map)?;
                Change::TopicMapGone(tenant, map)
            }
            Wire::PolicyGone(gone) => Change::PolicyGone(
                parse("policy_gone.tenant", &gone.tenant)?,
                parse("policy_gone.name", &gone.name)?,
            ),
            Wire::PolicyAttached(of) => {
                let tenant = parse("policy_attached.tenant", &of.tenant)?;
                let policy = parse("policy_attached.policy", &of.policy)?;
                let clients =
                    of.clients.ok_or(ConvertError::missing("policy_attached.clients"))?.try_into()?;
                if of.attached {
                    Change::Attached(tenant, policy, clients)
                } else {
                    Change::Detached(tenant, policy, clients)
                }
            }
        })
    }
}

impl TryFrom<v1::change::Denied> for Denial {
    type Error = ConvertError;

    fn try_from(wire: v1::change::Denied) -> Result<Denial, ConvertError> {
        let state = state("denied.state", wire.state)?;
        if !state.is_denied() {
            let remedy = "expected suspended, revoked or deleted";
            return Err(ConvertError::new("denied.state", state.to_string(), remedy));
        }
        let reason = revocation_reason("denied.reason", wire.reason)?;
        // A revoked credential keeps its reason after deletion. For a deleted credential, `Unspecified` means
        // no reason.
        let given =
            state == State::Revoked || (state == State::Deleted && reason != RevocationReason::Unspecified);
        Ok(Denial {
            fingerprint: fingerprint("denied.fingerprint", &wire.fingerprint)?,
            state,
            reason: given.then_some(reason),
            not_after: Millis(wire.not_after_ms),
        })
    }
}

impl From<&Peer> for v1::change::Peer {
    fn from(peer: &Peer) -> v1::change::Peer {
        v1::change::Peer {
            node: peer.node.0,
            name: peer.name.to_string(),
            address: peer.address.clone(),
            fingerprint: to_bytes(&peer.fingerprint.0),
        }
    }
}

impl TryFrom<v1::change::Peer> for Peer {
    type Error = ConvertError;

    fn try_from(wire: v1::change::Peer) -> Result<Peer, ConvertError> {
        Ok(Peer {
            node: NodeId(wire.node),
            name: parse("peer.name", &wire.name)?,
            address: wire.address,
            fingerprint: fingerprint("peer.fingerprint", &wire.fingerprint)?,
        })
    }
}

impl From<&AuthorityView> for v1::Authority {
    fn from(authority: &AuthorityView) -> v1::Authority {
        v1::Authority {
            tenant: authority.tenant.to_string(),
            name: authority.name.to_string(),
            state: v1::State::from(authority.state).into(),
            certificate: to_bytes(&authority.der),
            fingerprint: to_bytes(&authority.fingerprint.0),
            not_before_ms: authority.not_before.0,
            not_after_ms: authority.not_after.0,
            created_ms: authority.created.0,
            signs: authority.signs,
            issuers: authority.chain().skip(1).map(to_bytes).collect(),
            first_use: authority.first_use.as_ref().map(Into::into),
            changed_revision: authority.changed.unwrap_or_default().0,
        }
    }
}

impl TryFrom<v1::Authority> for AuthorityView {
    type Error = ConvertError;

    fn try_from(wire: v1::Authority) -> Result<AuthorityView, ConvertError> {
        Ok(AuthorityView {
            tenant: parse("authority.tenant", &wire.tenant)?,
            name: parse("authority.name", &wire.name)?,
            state: state("authority.state", wire.state)?,
            der: wire.certificate.to_vec(),
            fingerprint: fingerprint("authority.fingerprint", &wire.fingerprint)?,
            not_before: Millis(wire.not_before_ms),
            not_after: Millis(wire.not_after_ms),
            created: Millis(wire.created_ms),
            signs: wire.signs,
            issuers: IssuerChain::new(wire.issuers.into_iter().map(Vec::from)),
            first_use: wire.first_use.map(TryInto::try_into).transpose()?,
            changed: (wire.changed_revision != 0).then_some(Revision(wire.changed_revision)),
        })
    }
}

impl From<&RevokedSerial> for v1::RevokedSerial {
    fn from(revoked: &RevokedSerial) -> v1::RevokedSerial {
        v1::RevokedSerial {
            tenant: revoked.tenant.to_string(),
            issuer: to_bytes(&revoked.issuer),
            serial: to_bytes(revoked.serial.as_bytes()),
            issuer_key: to_bytes(&revoked.issuer_key),
            reason: v1::RevocationReason::from(revoked.reason).into(),
        }
    }
}

impl TryFrom<&v1::RevokedSerial> for RevokedSerial {
    type Error = ConvertError;

    fn try_from(wire: &v1::RevokedSerial) -> Result<RevokedSerial, ConvertError> {
        Ok(RevokedSerial {
            tenant: parse("serial_revoked.tenant", &wire.tenant)?,
            issuer: wire.issuer.to_vec(),
            serial: serial("serial_revoked.serial", &wire.serial)?,
            issuer_key: wire.issuer_key.to_vec(),
            reason: revocation_reason("serial_revoked.reason", wire.reason)?,
        })
    }
}

impl From<&LabelChange> for v1::change::LabelsChanged {
    fn from(LabelChange { revision, device }: &LabelChange) -> v1::change::LabelsChanged {
        let device = device
            .as_ref()
            .map(|(tenant, name)| v1::DeviceName { tenant: tenant.to_string(), name: name.to_string() });
        v1::change::LabelsChanged { revision: revision.0, device }
    }
}

impl TryFrom<v1::change::LabelsChanged> for LabelChange {
    type Error = ConvertError;

    fn try_from(wire: v1::change::LabelsChanged) -> Result<LabelChange, ConvertError> {
        let device = match wire.device {
            Some(of) => {
                Some((parse("labels_changed.tenant", &of.tenant)?, parse("labels_changed.name", &of.name)?))
            }
            None => None,
        };
        Ok(LabelChange { revision: Revision(wire.revision), device })
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Fingerprint, FirstUse, LabelKey, Policy, Template, TopicMap};

    use super::*;

    fn keys() -> v1::TicketKeys {
        let key = v1::ticket_keys::Key { name: vec![1; 16].into(), key: vec![2; 32].into() };
        v1::TicketKeys { keys: vec![key] }
    }

    fn changes() -> Vec<Change> {
        let denial = |state, reason| {
            Change::Denied(Denial { fingerprint: Fingerprint([1; 32]), state, reason, not_after: Millis(9) })
        };
        vec![
            denial(State::Suspended, None),
            denial(State::Revoked, Some(RevocationReason::Unspecified)),
            denial(State::Revoked, Some(RevocationReason::KeyCompromise)),
            denial(State::Deleted, Some(RevocationReason::KeyCompromise)),
            denial(State::Deleted, None),
            Change::Allowed(Fingerprint([2; 32])),
            Change::Tenant { name: "acme".parse().expect("valid"), state: State::Active, created: Millis(3) },
            Change::Authority(authority()),
            Change::SerialRevoked(RevokedSerial {
                tenant: acme(),
                issuer: vec![0x30, 0],
                serial: "0x0".parse().expect("valid"),
                issuer_key: vec![4; 65],
                reason: RevocationReason::Superseded,
            }),
            Change::Horizon(Millis(8)),
            Change::DenialByDefault,
            Change::IssuerHold(Box::new(revoq_credentials::IssuerHold {
                tenant: TenantName::default(),
                source: "plant".parse().expect("a name"),
                issuer: Fingerprint([3; 32]),
                issuer_key: vec![4],
                serials: ["5".parse().expect("a serial number")].into(),
                lockout: Some(revoq_credentials::LockoutCause::Restored),
            })),
            Change::Labels(LabelChange { revision: Revision(8), device: None }),
            Change::Labels(LabelChange {
                revision: Revision(9),
                device: "pump".parse().ok().map(|name| (Default::default(), name)),
            }),
            Change::Setting { key: "lease".to_owned(), value: "5s".to_owned() },
            Change::Registered(Fingerprint([5; 32])),
            Change::NodeRemoved(NodeId(7)),
            Change::TicketKeys(SealedTicketKeys(keys().encode_to_vec())),
            Change::Peer(Peer {
                node: NodeId(8),
                name: "broker-8".parse().expect("valid"),
                address: "[::1]:7480".to_owned(),
                fingerprint: Fingerprint([6; 32]),
            }),
            Change::PeerGone(NodeId(8)),
            Change::Drained(Drained {
                name: "broker-8".parse().expect("valid"),
                since: Millis(5),
                duration_ms: 300_000,
            }),
            Change::Undrained("broker-8".parse().expect("valid")),
            Change::Rebalance(Rebalance { share: 70, duration_ms: 600_000 }),
            Change::Policy(acme(), policy()),
            Change::PolicyGone(acme(), policy().name),
            Change::TopicMap(acme(), map()),
            Change::TopicMapGone(acme(), map()),
            Change::Attached(acme(), policy().name, Attachment::Tenant),
            Change::Detached(acme(), policy().name, Attachment::Device("Pumpe 7".parse().expect("valid"))),
            Change::Attached(acme(), policy().name, Attachment::Label(site(), None)),
            Change::Attached(
                acme(),
                policy().name,
                Attachment::Label(site(), Some("".parse().expect("valid"))),
            ),
        ]
    }

    fn authority() -> AuthorityView {
        AuthorityView {
            tenant: "acme".parse().expect("valid"),
            name: "factory".parse().expect("valid"),
            state: State::Suspended,
            der: vec![0x30, 0],
            fingerprint: Fingerprint([4; 32]),
            not_before: Millis(1),
            not_after: Millis(2),
            created: Millis(3),
            signs: false,
            first_use: Some(
                FirstUse::new(true, Template::common_name(), [(site(), "7".parse().expect("valid"))].into())
                    .expect("valid"),
            ),
            changed: Some(Revision(4)),
            issuers: IssuerChain::new([vec![0x30, 1]]),
        }
    }

    fn acme() -> TenantName {
        "acme".parse().expect("valid")
    }

    fn map() -> TopicMap {
        TopicMap::new("v1/devices/me/#", "devices/${device}/#").expect("valid")
    }

    fn site() -> LabelKey {
        "site".parse().expect("valid")
    }

    fn policy() -> Policy {
        let text = "allow connect\ndeny publish \"a \"\"b\"\"/${device}/#\" qos 1 retain yes\n";
        Policy::parse("own".parse().expect("valid"), text).expect("valid")
    }

    fn event() -> Event {
        Event {
            revision: Revision(5),
            time: Millis(6),
            actor: "alice".to_owned(),
            action: "suspend".to_owned(),
            changes: changes(),
        }
    }

    #[test]
    fn round_trip_to_a_broker() {
        let mut open = |sealed: &SealedTicketKeys| v1::TicketKeys::decode(sealed.0.as_slice()).ok();
        let wire = event_for_broker(&event(), &mut open);
        assert_eq!(Event::try_from(wire), Ok(event()));
    }

    #[test]
    fn administrators_see_no_ticket_keys() {
        let wire = event_for_administrator(&event());
        assert_eq!(wire.changes.len(), changes().len() - 1);
        assert!(!wire.changes.iter().any(|c| matches!(c.change, Some(Wire::TicketKeys(_)))));
    }

    #[test]
    fn a_denial_needs_a_denied_state() {
        let wire = v1::change::Denied {
            fingerprint: to_bytes(&[1; 32]),
            state: v1::State::Active.into(),
            reason: 0,
            not_after_ms: 1,
        };
        let error = Denial::try_from(wire).expect_err("active").to_string();
        assert!(error.contains("denied.state `active`"), "{error}");
        Change::try_from(v1::Change::default()).expect_err("nothing is set");
    }
}
