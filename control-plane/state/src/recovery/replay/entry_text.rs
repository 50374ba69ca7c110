//! Reads the text of audit entries that have no record.
//!
//! Releases before format 3 wrote this text, so it never changes. The text lacks a certificate's DER and
//! often its authority; [`plan::precautions`](crate::plan::precautions) compensates for that.

use std::collections::BTreeMap;

use revoq_credentials::{
    Administrator, AuditEntry, AuthorityName, Fingerprint, FirstUse, Issuer, Labels, Millis, NodeId,
    RevocationReason, Role, Selector, Shown, State, TenantName, Transition,
};

use crate::cluster::audit_credential_label;
use crate::command::Operation;
use crate::recovery::RecalledCertificate;

/// The selector of a suspension, revocation or deletion, whether it succeeded or not.
pub(crate) fn denied(entry: &AuditEntry) -> Option<Selector> {
    matches!(entry.action.as_str(), "suspend" | "revoke" | "delete").then(|| selector(&entry.subject))?
}

/// The device in `password acme/pump of device acme/pump`. Both names may contain spaces, but a device name
/// contains no slash.
pub(super) fn owner(entry: &AuditEntry) -> Option<Selector> {
    let (rest, name) = entry.subject.rsplit_once('/')?;
    Some(Selector::Device {
        tenant: rest.rsplit_once(" of device ")?.1.parse().ok()?,
        name: name.parse().ok()?,
    })
}

/// The operation that repeats an entry, as far as its text allows.
pub(crate) fn operation(entry: &AuditEntry) -> Option<Operation> {
    let AuditEntry { action, subject, before, after, detail, .. } = entry;
    Some(match action.as_str() {
        "suspend" => transition(subject, Transition::Suspend)?,
        "reactivate" => transition(subject, Transition::Reactivate)?,
        "delete" => transition(subject, Transition::Delete)?,
        "revoke" => transition(subject, Transition::Revoke(reason(detail)?))?,
        // The previous password or token must stay invalid, and the new one is unknown.
        "password.set" | "bridge.update" if !before.is_empty() => transition(subject, Transition::Delete)?,
        "issue" | "register" | "register.on-approval" | "register.on-first-use" | "recall" => {
            Operation::Recall { certificate: Box::new(certificate(entry)?) }
        }
        "tenant.create" => Operation::CreateTenant { name: subject.strip_prefix("tenant ")?.parse().ok()? },
        "device.create" => {
            let (tenant, name) = subject.strip_prefix("device ")?.split_once('/')?;
            let tenant = tenant.parse().ok()?;
            let name = name.parse().ok()?;
            Operation::CreateDevice { tenant, name, labels: labels(detail)? }
        }
        "setting.set" => {
            let key = subject.strip_prefix("setting ")?.to_owned();
            let value = Some(after.clone());
            Operation::set_setting(key, value.filter(|value| !value.is_empty()), None)
        }
        "administrator.add" => Operation::AddAdministratorWithin { administrator: administrator(entry)? },
        "administrator.remove" => {
            let (tenant, name) = named_administrator(subject)?;
            Operation::RemoveAdministratorWithin { tenant, name: name.parse().ok()? }
        }
        // The lost replicas are gone anyway.
        "node.remove" => Operation::RemoveNode { node: NodeId(subject.strip_prefix("node ")?.parse().ok()?) },
        _ => return None,
    })
}

/// The authority whose first-use rule an entry has set.
pub(crate) fn authority_of_rule(entry: &AuditEntry) -> Option<(TenantName, AuthorityName)> {
    let is_rule = entry.action == "authority.registration" && entry.outcome == "ok";
    match is_rule.then(|| selector(&entry.subject))?? {
        Selector::Authority { tenant, name } => Some((tenant, name)),
        _ => None,
    }
}

/// A first-use rule as [`FirstUse::text`] writes it, without its mode and options.
pub(crate) fn rule(text: &str) -> Option<FirstUse> {
    let (_, text) = text.split_once(", device ")?;
    let text = text.strip_suffix(", direct only").unwrap_or(text);
    let text = text.strip_suffix(", existing devices").unwrap_or(text);
    let mut end = text.len();
    let mut labels = BTreeMap::new();
    // A separator that no label follows is part of a template.
    for (start, separator) in text.rmatch_indices(", label ") {
        if let Some((key, template)) = text[start + separator.len()..end].split_once('=')
            && let (Ok(key), Ok(template)) = (key.parse(), template.parse())
        {
            labels.insert(key, template);
            end = start;
        }
    }
    FirstUse::new(false, text[..end].parse().ok()?, labels).ok()
}

fn transition(subject: &str, transition: Transition) -> Option<Operation> {
    let comment = super::COMMENT.to_owned();
    Some(Operation::Transition { selector: selector(subject)?, transition, comment })
}

/// `1 changed, 0 unchanged; reason superseded; comment …`
fn reason(detail: &str) -> Option<RevocationReason> {
    let name = detail.split("; ").nth(1)?.strip_prefix("reason ")?;
    RevocationReason::ALL.into_iter().find(|reason| reason.to_string() == name)
}

/// Parses a subject as written by [`Selector`] and [`DeviceCredential`](revoq_credentials::DeviceCredential).
fn selector(subject: &str) -> Option<Selector> {
    let (kind, rest) = subject.split_once(' ')?;
    let (first, after) = rest.split_once(' ').unwrap_or((rest, ""));
    Some(match kind {
        "tenant" => Selector::Tenant(rest.parse().ok()?),
        "token" => Selector::Token(first.parse().ok()?),
        "certificate" => match after.strip_prefix("of issuer ") {
            Some(issuer) => {
                Selector::Serial { issuer: Issuer::Text(issuer.to_owned()), serial: first.parse().ok()? }
            }
            None => Selector::Id(first.parse().ok()?),
        },
        "device" => {
            let (tenant, name) = rest.split_once('/')?;
            Selector::Device { tenant: tenant.parse().ok()?, name: name.parse().ok()? }
        }
        "authority" => {
            let (tenant, name) = rest.split_once('/')?;
            Selector::Authority { tenant: tenant.parse().ok()?, name: name.parse().ok()? }
        }
        "password" => {
            let (tenant, rest) = rest.split_once('/')?;
            let username = rest.rsplit_once(&format!(" of device {tenant}/")).map_or(rest, |(name, _)| name);
            Selector::Password { tenant: tenant.parse().ok()?, username: username.parse().ok()? }
        }
        "label" => {
            let (label, tenant) = rest.rsplit_once(" of tenant ")?;
            let (key, value) = label.split_once('=')?;
            Selector::Label {
                tenant: tenant.parse().ok()?,
                key: key.parse().ok()?,
                value: value.parse().ok()?,
            }
        }
        "certificates" => issued_before(rest)?,
        _ => return None,
    })
}

/// `of tenant acme issued before …`, `of authority acme/factory issued before …`
fn issued_before(rest: &str) -> Option<Selector> {
    let (owner, time) = rest.split_once(" issued before ")?;
    let (tenant, authority) = match owner.strip_prefix("of tenant ") {
        Some(tenant) => (tenant, None),
        None => {
            let (tenant, authority) = owner.strip_prefix("of authority ")?.split_once('/')?;
            (tenant, Some(authority.parse().ok()?))
        }
    };
    Some(Selector::IssuedBefore { tenant: tenant.parse().ok()?, authority, time: Millis::parse(time)? })
}

/// `certificate 01… of device acme/pump`, with `fingerprint …, serial …, until …, by factory`
fn certificate(entry: &AuditEntry) -> Option<RecalledCertificate> {
    let (id, owner) = entry.subject.strip_prefix("certificate ")?.split_once(" of device ")?;
    let (tenant, device) = owner.split_once('/')?;
    let detail = entry.detail.strip_prefix("fingerprint ")?;
    let (fingerprint, detail) = detail.split_once(", serial ")?;
    let (serial, detail) = detail.split_once(", until ")?;
    let (not_after, authority) = match detail.split_once(", by ") {
        Some((not_after, authority)) => (not_after, Some(authority.parse().ok()?)),
        None => (detail, None),
    };
    Some(RecalledCertificate {
        id: id.parse().ok()?,
        tenant: tenant.parse().ok()?,
        device: device.parse().ok()?,
        authority,
        fingerprint: fingerprint.parse().ok()?,
        serial: serial.parse().ok()?,
        not_after: Millis::parse(not_after)?,
        issued: entry.time,
        is_suspended: entry.after == State::Suspended.to_string(),
    })
}

/// `line=3 site=north`
fn labels(detail: &str) -> Option<Labels> {
    let label = |text: &str| {
        let (key, value) = text.split_once('=')?;
        Some((key.parse().ok()?, value.parse().ok()?))
    };
    detail.split_terminator(' ').map(label).collect()
}

/// `fingerprint …, until …` or `token …, until …`
fn administrator(entry: &AuditEntry) -> Option<Administrator> {
    let (tenant, name) = named_administrator(&entry.subject)?;
    let (what, rest) = entry.detail.split_once(' ')?;
    let shows =
        [None, Some(Shown::Token)].into_iter().find(|shows| audit_credential_label(*shows) == what)?;
    let (fingerprint, not_after) = rest.split_once(", until ")?;
    let roles = [Role::Administrator, Role::Operator, Role::Auditor];
    Some(Administrator {
        name: name.parse().ok()?,
        role: roles.into_iter().find(|role| role.to_string() == entry.after)?,
        fingerprint: fingerprint.parse::<Fingerprint>().ok()?,
        not_after: Millis::parse(not_after)?,
        tenant,
        shows,
    })
}

/// Parses an administrator's name, and its tenant if it is bound to one.
fn named_administrator(subject: &str) -> Option<(Option<TenantName>, &str)> {
    let name = subject.strip_prefix("administrator ")?;
    match name.split_once('/') {
        Some((tenant, name)) => Some((Some(tenant.parse().ok()?), name)),
        None => Some((None, name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_may_contain_the_separator_of_labels() {
        let template = |text: &str| text.parse().expect("a template");
        let labels = [("a", "x, label ${cn}"), ("b", "${dn.L}")];
        let labels = labels.map(|(key, text)| (key.parse().expect("a key"), template(text)));
        let given = FirstUse::new(false, template("${cn}, label printer"), labels.into()).expect("a rule");
        assert_eq!(rule(&FirstUse::text(Some(&given))), Some(given));
    }
}
