//! Events and audit entries.
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use revoq_credentials::RevokedSerial;
use revoq_credentials::settings::format_duration;
use revoq_proto::convert::ConvertError;
use revoq_proto::v1;
use revoq_proto::v1::change::Change as WireChange;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ChangeKind, PolicyClientSelector, Tabular, Timestamp, fields, from_wire, hex, printable, state};

/// A committed change to the credential state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct CredentialEvent {
    /// The revision of the change.
    pub revision: u64,
    /// When it was proposed.
    pub time: Timestamp,
    /// The caller that requested the change.
    pub actor: String,
    /// The requested action.
    pub action: String,
    /// The resulting changes to the broker nodes' view.
    pub changes: Vec<EventChange>,
}

/// One effect of an event on the broker nodes' view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct EventChange {
    /// `denied`, `allowed`, `tenant`, `authority`, `setting`, `registered`, `node_removed`, `peer`,
    /// `peer_gone`, `policy`, `policy_gone`, `policy_attached`, `policy_detached`, `topic_map`,
    /// `topic_map_gone`, `drained`, `undrained`, `rebalance`, `serial_revoked`, `issuer_hold`,
    /// `horizon`, `ticket_keys`,
    /// `labels`, `device`, `lineage`, `denial_by_default`.
    #[schema(value_type = String)]
    pub kind: ChangeKind,
    /// A fingerprint or a name.
    pub subject: String,
    /// The new state or value.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub value: String,
}

impl From<v1::Event> for CredentialEvent {
    fn from(wire: v1::Event) -> CredentialEvent {
        CredentialEvent {
            revision: wire.revision,
            time: wire.time_ms.into(),
            actor: wire.actor,
            action: wire.action,
            changes: wire
                .changes
                .into_iter()
                .filter_map(|change| change.change)
                .map(EventChange::from)
                .collect(),
        }
    }
}

fn subject(der: &[u8]) -> String {
    revoq_credentials::x509::parse(der).map_or_default(|parsed| parsed.subject_text)
}

fn held(hold: &v1::IssuerHold) -> String {
    match hold.is_stale || hold.awaits_reload {
        true => "all certificates".to_owned(),
        false => format!("{} CA certificates", hold.serials.len()),
    }
}

fn lineage(wire: v1::LineageChange) -> (ChangeKind, String, String) {
    use v1::lineage_change::Change;
    let (subject, value) = match wire.change {
        Some(Change::Definition(of)) => (format!("{}/{:x}", of.tenant, of.lineage), of.issuer),
        Some(Change::Certificate(of)) => {
            (hex(&of.fingerprint), of.lineage.map_or_default(|id| format!("{id:x}")))
        }
        Some(Change::Exemption(of)) if of.state == 0 => (of.subject, "applies to successors".to_owned()),
        Some(Change::Exemption(of)) => (of.subject, format!("successors {}", state(of.state))),
        Some(Change::Gaps(of)) => ("recoveries".to_owned(), of.gaps.len().to_string()),
        None => Default::default(),
    };
    (ChangeKind::Lineage, subject, value)
}

impl From<WireChange> for EventChange {
    fn from(wire: WireChange) -> EventChange {
        let state = |number| state(number).to_string();
        let nothing = String::new;
        let duration = |ms| format_duration(Duration::from_millis(ms));
        let (kind, subject, value) = match wire {
            WireChange::Denied(denied) => (ChangeKind::Denied, hex(&denied.fingerprint), state(denied.state)),
            WireChange::Allowed(allowed) => (ChangeKind::Allowed, hex(&allowed.fingerprint), nothing()),
            WireChange::Device(of) => {
                (ChangeKind::Device, format!("{}/{}", of.tenant, of.name), state(of.state))
            }
            WireChange::Lineage(of) => lineage(of),
            WireChange::Tenant(tenant) => (ChangeKind::Tenant, tenant.name, state(tenant.state)),
            WireChange::Authority(of) => {
                (ChangeKind::Authority, format!("{}/{}", of.tenant, of.name), state(of.state))
            }
            WireChange::SerialRevoked(of) => {
                let subject =
                    RevokedSerial::try_from(&of).map_or_else(|_| hex(&of.serial), |of| of.to_string());
                (ChangeKind::SerialRevoked, subject, state(v1::State::Revoked.into()))
            }
            WireChange::Intermediate(of) => (ChangeKind::Intermediate, of.tenant, subject(&of.certificate)),
            WireChange::IssuerHold(of) => {
                (ChangeKind::IssuerHold, format!("{}/{}", of.tenant, of.source), held(&of))
            }
            WireChange::DenialByDefault(_) => (ChangeKind::DenialByDefault, nothing(), nothing()),
            WireChange::HorizonMs(time) => {
                (ChangeKind::Horizon, nothing(), Timestamp::from(time).to_string())
            }
            WireChange::LabelsChanged(of) => (
                ChangeKind::Labels,
                of.device.map_or_else(nothing, |of| format!("{}/{}", of.tenant, of.name)),
                nothing(),
            ),
            WireChange::Setting(setting) => (ChangeKind::Setting, setting.key, setting.value),
            WireChange::Registered(of) => (ChangeKind::Registered, hex(&of.fingerprint), nothing()),
            WireChange::NodeRemoved(removed) => {
                (ChangeKind::NodeRemoved, removed.node.to_string(), nothing())
            }
            WireChange::Peer(peer) => (ChangeKind::Peer, peer.node.to_string(), peer.address),
            WireChange::PeerGone(gone) => (ChangeKind::PeerGone, gone.node.to_string(), nothing()),
            WireChange::Drained(of) => (ChangeKind::Drained, of.name, duration(of.duration_ms)),
            WireChange::Undrained(of) => (ChangeKind::Undrained, of.name, nothing()),
            WireChange::Rebalance(of) => {
                (ChangeKind::Rebalance, format!("{} sessions each", of.share), duration(of.duration_ms))
            }
            WireChange::Policy(of) => {
                let statements = of.text.trim_end().replace('\n', "; ");
                (ChangeKind::Policy, format!("{}/{}", of.tenant, of.name), statements)
            }
            WireChange::PolicyGone(of) => {
                (ChangeKind::PolicyGone, format!("{}/{}", of.tenant, of.name), nothing())
            }
            WireChange::PolicyAttached(of) => {
                let kind = if of.attached { ChangeKind::PolicyAttached } else { ChangeKind::PolicyDetached };
                let clients = PolicyClientSelector::from(of.clients.unwrap_or_default());
                (kind, format!("{}/{}", of.tenant, of.policy), clients.to_string())
            }
            WireChange::TopicMap(map) => {
                (ChangeKind::TopicMap, format!("{}/{}", map.tenant, map.theirs), map.ours)
            }
            WireChange::TopicMapGone(map) => {
                (ChangeKind::TopicMapGone, format!("{}/{}", map.tenant, map.theirs), nothing())
            }
            WireChange::TicketKeys(_) => (ChangeKind::TicketKeys, nothing(), nothing()),
        };
        EventChange { kind, subject, value }
    }
}

impl CredentialEvent {
    /// Formats one line for the event, and one for each of its changes.
    #[must_use]
    pub fn text(&self) -> String {
        let mut lines = vec![format!("{}  {}  {}  {}", self.revision, self.time, self.actor, self.action)];
        lines.extend(self.changes.iter().map(|c| format!("    {} {} {}", c.kind, c.subject, c.value)));
        lines.iter().map(|line| printable(line.trim_end()) + "\n").collect()
    }
}

/// An entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "documented on `v1::AuditEntry`")]
pub struct AuditEntry {
    pub number: u64,
    pub revision: u64,
    pub time: Timestamp,
    pub actor: String,
    pub action: String,
    pub subject: String,
    pub before: String,
    pub after: String,
    pub detail: String,
    pub outcome: String,
    pub previous_hash: String,
    pub hash: String,
    /// The operation that `audit replay` repeats, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<String>,
}

impl AuditEntry {
    /// Whether the request was refused. The outcome is stored as text, which the hash covers.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.outcome != "ok"
    }
}

impl From<v1::AuditEntry> for AuditEntry {
    fn from(wire: v1::AuditEntry) -> AuditEntry {
        from_wire!(wire => AuditEntry {
            number, revision, actor, action, subject, before, after, detail, outcome;
            time: wire.time_ms.into(),
            previous_hash: hex(&wire.previous_hash),
            hash: hex(&wire.hash),
            record: (!wire.record.is_empty()).then(|| STANDARD.encode(&wire.record)),
        })
    }
}

impl TryFrom<AuditEntry> for revoq_credentials::AuditEntry {
    type Error = ConvertError;

    fn try_from(view: AuditEntry) -> Result<revoq_credentials::AuditEntry, ConvertError> {
        let hash = |field, text: &str| {
            // A fingerprint is 32 bytes in hexadecimal too.
            let parsed = text.parse::<revoq_credentials::Fingerprint>();
            parsed
                .map(|hash| hash.0)
                .map_err(|_| ConvertError::new(field, text, "expected 64 hexadecimal digits"))
        };
        let record = |text: &String| {
            STANDARD.decode(text).map_err(|_| ConvertError::new("record", text, "expected base64"))
        };
        Ok(revoq_credentials::AuditEntry {
            record: view.record.as_ref().map(record).transpose()?,
            number: view.number,
            revision: revoq_credentials::Revision(view.revision),
            time: view.time.0.unwrap_or_default(),
            previous_hash: hash("previous_hash", &view.previous_hash)?,
            hash: hash("hash", &view.hash)?,
            actor: view.actor,
            action: view.action,
            subject: view.subject,
            before: view.before,
            after: view.after,
            detail: view.detail,
            outcome: view.outcome,
            target: None,
        })
    }
}

impl Tabular for AuditEntry {
    const COLUMNS: &'static [&'static str] =
        &["number", "time", "actor", "action", "subject", "before", "after", "outcome", "revision", "detail"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            number, revision, time, actor, action, subject, before, after, outcome, detail, previous_hash,
            hash,
        }
    }
}
