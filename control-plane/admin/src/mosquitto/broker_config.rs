//! Writes the listeners and limits as a configuration file for `revoq-broker`.

use std::ops::RangeInclusive;

use revoq_credentials::TenantName;
use toml::{Table, Value};

use super::SourceFiles;
use super::config::{Configuration, Directive, Section};
use super::findings::Findings;
use super::listeners::{Listener, Listeners};

const HEADER: &str = "# Written by `revoqctl import mosquitto`. Start a broker node with:\n\
    #   revoq-broker --config FILE --control-plane HOST:PORT --join-token-file FILE\n\n";

/// Each broker key with the directives that set it, its range, and its value for a directive of 0.
const LIMITS: [(&str, &[&str], RangeInclusive<i64>, i64); 5] = [
    ("packet_size_max", &["max_packet_size", "message_size_limit"], 256..=268_435_460, 268_435_460),
    ("inflight_max", &["max_inflight_messages"], 1..=65_535, 65_535),
    ("keepalive_max", &["max_keepalive"], 0..=65_535, 0),
    ("qos_max", &["max_qos", "maximum_qos"], 0..=2, 0),
    ("topic_alias_max", &["max_topic_alias"], 0..=65_535, 0),
];

pub(super) fn write(
    files: &dyn SourceFiles,
    config: &Configuration,
    listeners: &Listeners,
    tenant: &TenantName,
    findings: &mut Findings,
) -> String {
    let listeners = &listeners.imported;
    let mut table = limits(listeners, findings);
    table.extend(options(&config.broker, findings));
    table.extend(connections(&config.broker, listeners, findings).map(|max| entry("connections_max", max)));
    table.extend(server_certificates(files, listeners, findings));
    let tables: Vec<_> = listeners.iter().map(|it| listener(it, tenant)).collect();
    table.extend([entry("listener", tables)]);
    format!("{HEADER}{table}")
}

fn entry(key: &str, value: impl Into<Value>) -> (String, Value) {
    (key.to_owned(), value.into())
}

fn listener(listener: &Listener, tenant: &TenantName) -> Table {
    let mut table = Table::from_iter([
        entry("kind", listener.kind),
        entry("listen", listener.address.to_string()),
        entry("tenant", tenant.as_str()),
        entry("login", Value::try_from(listener.login).expect("a string")),
    ]);
    table.extend(listener.kind.starts_with("ws").then(|| entry("path", "*")));
    if listener.is_secure {
        let keys = ["request_certificate", "require_certificate"];
        table.extend(keys.map(|key| entry(key, listener.requires_certificate)));
    }
    table
}

/// A node's limits apply to all its listeners, so the lowest value is used.
fn limits(listeners: &[Listener], findings: &mut Findings) -> Table {
    let mut table = Table::new();
    for (key, names, range, of_zero) in LIMITS {
        let given = listeners.iter().flat_map(|it| names.iter().filter_map(|name| it.section.get(name)));
        let given: Vec<_> =
            given.map(|it| (it, it.number().filter(|n| *n != 0).unwrap_or(of_zero))).collect();
        let Some(lowest) = given.iter().map(|(_, value)| *value).min() else { continue };
        let used = lowest.clamp(*range.start(), *range.end());
        for (directive, value) in &given {
            if *value != used || given.len() < listeners.len() || directive.name == "message_size_limit" {
                findings.differ(directive.finding(format!("it becomes {key} = {used} on all listeners")));
            }
        }
        table.extend([entry(key, used)]);
    }
    table
}

fn connections(broker: &Section, listeners: &[Listener], findings: &mut Findings) -> Option<i64> {
    let limit =
        |it: &Directive| it.number().filter(|number| *number > 0).map(|number| number.min(i32::MAX.into()));
    let each = || listeners.iter().map(|listener| listener.section.get("max_connections"));
    let sum: Option<i64> = each().map(|directive| directive.and_then(limit)).sum();
    for directive in each().flatten().filter(|it| limit(it).is_some() && listeners.len() > 1) {
        match sum {
            Some(sum) => findings.differ(directive.finding(format!("all listeners share a limit of {sum}"))),
            None => findings.skip(directive.finding("Revoq has no limit per listener; set connections_max")),
        }
    }
    sum.into_iter().chain(broker.get("global_max_connections").and_then(limit)).min()
}

fn options(broker: &Section, findings: &mut Findings) -> Table {
    let expiry = broker.get("persistent_client_expiration").and_then(|directive| {
        let invalid = || directive.finding("expected a number followed by h, d, w, m or y");
        findings.require(seconds(directive.word()).ok_or_else(invalid))
    });
    let expiry = expiry.filter(|seconds| (1..u32::MAX).contains(seconds));
    let expiry = expiry.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds}s"));
    let mut table = Table::from_iter([entry("session_expiry_max", expiry)]);
    if let Some(seconds) = broker.get("sys_interval").and_then(Directive::number) {
        let interval = if seconds > 0 { format!("{}s", seconds.min(65_535)) } else { "off".to_owned() };
        table.extend([entry("sys_interval", interval)]);
    }
    if let Some(directive) = broker.get("retain_available").filter(|it| it.flag() == Some(false)) {
        findings.differ(directive.finding("it applies only to MQTT 5.0 clients"));
        table.extend([entry("retain_available", false)]);
    }
    table
}

/// Parses a duration in mosquitto's units, in which `m` is a month.
fn seconds(text: &str) -> Option<u32> {
    const DAY: u32 = 86_400;
    let units = [('s', 1), ('h', 3_600), ('d', DAY), ('w', 7 * DAY), ('m', 30 * DAY), ('y', 365 * DAY)];
    units
        .into_iter()
        .find_map(|(unit, size)| Some(text.strip_suffix(unit)?.parse::<u32>().ok()?.saturating_mul(size)))
}

fn server_certificates(files: &dyn SourceFiles, listeners: &[Listener], findings: &mut Findings) -> Table {
    let mut certificates = Vec::new();
    let mut keys = Vec::new();
    let path = |directive: &Directive| files.locate(&directive.value).display().to_string();
    for Listener { section, .. } in listeners {
        let Some((certificate, key)) = section.get("certfile").zip(section.get("keyfile")) else { continue };
        if certificates.contains(&path(certificate)) {
            continue;
        }
        if !certificates.is_empty() {
            findings.differ(certificate.finding("it is selected by server name (SNI), not by listener"));
        }
        // The key is often readable only by the broker's user, so it is not checked.
        findings.require(certificate.read(files));
        certificates.push(path(certificate));
        keys.push(path(key));
    }
    if certificates.is_empty() {
        return Table::new();
    }
    Table::from_iter([entry("tls_certificate", certificates), entry("tls_key", keys)])
}
