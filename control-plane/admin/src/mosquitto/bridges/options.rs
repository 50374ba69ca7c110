//! Describes the options of a `connection` block, and reports those that Revoq's bridges do not have.

use revoq_proto::v1;

use crate::mosquitto::config::Directive;
use crate::mosquitto::directives::is_among;
use crate::mosquitto::findings::Findings;

/// The flags whose value, if it is this one, describes what the bridge does anyway.
const FIXED: [(&str, bool); 2] =
    [("try_private", true), ("round_robin bridge_insecure bridge_require_ocsp", false)];

/// Without these options, the bridge could not connect, or would check less.
const ESSENTIAL: &[(&str, &str)] = &[
    ("bridge_psk bridge_identity", "Revoq does not support TLS-PSK"),
    ("bridge_require_ocsp", "Revoq does not check the peer's OCSP status; remove the line to accept that"),
];

const DROPPED: &[(&str, &str)] = &[
    ("bridge_session_expiry_interval", "a persistent session of the bridge never expires"),
    ("try_private", "the bridge always asks the peer not to return its messages"),
    ("bridge_insecure", "the peer's certificate must name the host of `address`"),
    ("bridge_tls_version bridge_ciphers*", "Revoq offers TLS 1.2 and 1.3 with fixed cipher suites"),
    (
        "bridge_certfile bridge_keyfile bridge_alpn",
        "without bridge_cafile or bridge_capath, the bridge does not use TLS",
    ),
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

pub(super) fn as_flags(options: &v1::BridgeOptions) -> String {
    let flags = [
        ("clean-session", options.clean_session().to_string()),
        ("retain", options.retain().to_string()),
        ("offline-queue", options.offline_queue().to_owned()),
        ("alpn", options.alpn().to_owned()),
        ("state-topic", options.state_topic().to_owned()),
    ];
    let given = flags.iter().filter(|(_, value)| !value.is_empty());
    given.map(|(flag, value)| format!("--{flag} {value}")).collect::<Vec<_>>().join(" ")
}

/// Reports every line that changes the behavior of mosquitto's bridge.
pub(super) fn report(lines: &[Directive], findings: &mut Findings) {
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
