//! The options of a `connection` block that Revoq's bridges do not have.

use crate::mosquitto::config::Directive;
use crate::mosquitto::directives::is_among;
use crate::mosquitto::findings::Findings;

const NO_NOTIFICATIONS: &str = "the bridge publishes no connection state; use `revoqctl bridge show`";

/// The flags whose value, if it is this one, describes what the bridge does anyway.
const FIXED: [(&str, bool); 2] = [
    ("try_private bridge_outgoing_retain", true),
    ("cleansession local_cleansession notifications round_robin bridge_insecure bridge_require_ocsp", false),
];

/// Without these options, the bridge could not connect, or would check less.
const ESSENTIAL: &[(&str, &str)] = &[
    ("bridge_psk bridge_identity", "Revoq does not support TLS-PSK"),
    ("bridge_alpn", "Revoq's bridges do not send ALPN; use the peer's MQTT port, usually 8883"),
    ("bridge_require_ocsp", "Revoq does not check the peer's OCSP status; remove the line to accept that"),
];

const DROPPED: &[(&str, &str)] = &[
    ("notification*", NO_NOTIFICATIONS),
    (
        "cleansession local_cleansession bridge_session_expiry_interval",
        "the bridge has a persistent session, and queues messages while it is disconnected",
    ),
    ("try_private", "the bridge always asks the peer not to return its messages"),
    ("bridge_outgoing_retain", "the RETAIN flag is removed only for an MQTT 5 peer that does not support it"),
    ("bridge_insecure", "the peer's certificate must name the host of `address`"),
    ("bridge_tls_version bridge_ciphers*", "Revoq offers TLS 1.2 and 1.3 with fixed cipher suites"),
    ("bridge_certfile bridge_keyfile", "without bridge_cafile or bridge_capath, the bridge does not use TLS"),
    ("remote_password password", "it is not sent without remote_username"),
    ("local_clientid local_username local_password", "the bridge publishes as a device of its own"),
    ("round_robin", "only the first address is used"),
    ("bridge_bind_address", "the bridge connects from the replica that leads the message log"),
    (
        "start_type idle_timeout threshold restart_timeout keepalive_interval bridge_tcp_*",
        "the bridge stays connected, and has its own timeouts",
    ),
    (
        "bridge_attempt_unsubscribe bridge_fatal_sub_errors bridge_max_packet_size bridge_max_topic_alias \
         bridge_receive_maximum bridge_reload_type",
        "Revoq has no such option",
    ),
];

/// Reports every line that changes the behavior of mosquitto's bridge.
pub(super) fn report(connection: &Directive, lines: &[Directive], findings: &mut Findings) {
    if lines.iter().all(|line| line.name != "notifications") {
        findings.differ(connection.finding(NO_NOTIFICATIONS));
    }
    for line in lines {
        let is_fixed =
            FIXED.iter().any(|(names, flag)| is_among(&line.name, names) && line.flag() == Some(*flag));
        if is_fixed || (line.name == "start_type" && line.word() == "automatic") {
            continue;
        }
        let find = |table: &[(&str, &'static str)]| {
            table.iter().find(|it| is_among(&line.name, it.0)).map(|it| it.1)
        };
        match find(DROPPED) {
            Some(reason) => findings.skip(line.finding(reason)),
            // A misspelled `bridge_cafile` must not send the password without TLS.
            None => findings
                .refuse(line.finding(find(ESSENTIAL).unwrap_or("unknown option; correct or remove it"))),
        }
    }
}
