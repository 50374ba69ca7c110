//! Parses the frozen text of stored audit entries: the subjects of those that precede format 5, and so have no typed
//! target, and refusals.

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{AuditEntry, Fingerprint, TenantName};

use crate::certificates::RENEW_REPLICA_ACTION;

/// Returns the target of an entry of any format.
pub fn audit_target(entry: &AuditEntry) -> AuditTarget {
    entry.target.clone().unwrap_or_else(|| {
        let tenant = tenant(entry);
        let device = tenant.as_ref().and_then(|tenant| device(&entry.subject, tenant.as_str())?.parse().ok());
        AuditTarget { tenant, device, node_certificate: node_certificate(entry) }
    })
}

/// Whether an entry records that this replica bootstrapped the cluster. Every cluster begins in the first format.
pub fn is_bootstrap_by(entry: &AuditEntry, replica: &str) -> bool {
    entry.action == "initialize" && entry.detail.ends_with(&format!("({replica})"))
}

/// The conflict for which a command was refused.
#[derive(Debug)]
pub struct AuditedConflict<'a> {
    /// As in [`Refusal::Exists`](revoq_credentials::Refusal::Exists).
    pub what: &'a str,
    /// The device that the subject names, if any.
    pub device: Option<&'a str>,
}

/// Returns the conflict that an entry records, if any.
pub fn audited_conflict(entry: &AuditEntry) -> Option<AuditedConflict<'_>> {
    let what = entry.detail.split(" `").next().filter(|_| entry.outcome == "exists")?;
    Some(AuditedConflict { what, device: entry.subject.split_once(" of device ").map(|(_, device)| device) })
}

fn node_certificate(entry: &AuditEntry) -> Option<Fingerprint> {
    let is_join = ["node.join", RENEW_REPLICA_ACTION].contains(&entry.action.as_str());
    entry.detail.split_once("fingerprint ").filter(|_| is_join)?.1.split(',').next()?.parse().ok()
}

/// The tenant named in an entry's subject. `None` if the entry concerns the whole cluster, or an object that
/// was not found in any tenant.
fn tenant(entry: &AuditEntry) -> Option<TenantName> {
    let subject = entry.subject.strip_prefix("sessions of ").unwrap_or(&entry.subject);
    if subject.starts_with("label ") {
        // The value may contain any words.
        return subject.rsplit_once(" of tenant ")?.1.parse().ok();
    }
    let words: Vec<&str> = subject.split(' ').take(5).collect();
    let name = match words.as_slice() {
        ["tenant", name, ..]
        | ["sso", "in", "tenant", name, ..]
        | ["certificates", "of", "tenant", name, ..]
        | ["serial", _, "of", "tenant", name] => name,
        ["device" | "authority" | "password" | "policy" | "administrator", name, ..]
        | ["topic", "map", name, ..]
        | ["webhook" | "bridge", name]
        | ["revocation", "list", name, ..]
        | ["certificates", "of", "authority", name, ..]
        | ["jwt-issuer", name]
        | ["tokens" | "JWTs", "of", "device", name, ..]
        | ["certificate" | "token", _, "of", "device", name] => name.split_once('/')?.0,
        _ => return None,
    };
    name.parse().ok()
}

/// Returns the device that an audit subject names.
fn device<'a>(subject: &'a str, tenant: &str) -> Option<&'a str> {
    let prefix = format!("device {tenant}/");
    if let Some(name) = subject.strip_prefix(&prefix) {
        return Some(name);
    }
    // A label value or the name of an issuer may contain any words.
    if subject.starts_with("label ") || subject.starts_with("serial ") {
        return None;
    }
    // So may a username, which precedes the device.
    let credential = subject.split(", selected as ").next()?;
    credential.rsplit_once(&format!(" of {prefix}")).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_device_is_taken_from_the_subject() {
        for (subject, expected) in [
            ("device t/pump 7", Some("pump 7")),
            ("certificate 12 of device t/pump", Some("pump")),
            ("token 12 of device t/pump, selected as tokens of device t/pump", Some("pump")),
            ("password t/a of device t/b of device t/pump", Some("pump")),
            ("label a=b of device t/pump of tenant t", None),
            ("authority t/pump", None),
        ] {
            assert_eq!(device(subject, "t"), expected, "{subject}");
        }
    }
}
