//! The directives of mosquitto 2, and how the import treats each.

/// The clients that a directive applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Broker,
    Listener,
    /// The listener with `per_listener_settings`, and otherwise the broker.
    Security,
}

/// The treatment of a directive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// Translated, with a value of `true` or `false`.
    Flag(Scope),
    /// Translated, with an integer value.
    Number(Scope),
    /// Translated, with any other value.
    Text(Scope),
    /// Restricts access in a way that Revoq cannot, so the listeners in its scope are not imported.
    Restriction(Scope, &'static str),
    /// Dropped, for this reason. It does not decide who may use which topic.
    Dropped(&'static str),
}

const PLUGIN: &str = "a plugin may deny access, and Revoq has no plugins";

/// Returns `None` for an unknown directive.
pub(super) fn treatment(name: &str) -> Option<Treatment> {
    use Scope::{Broker, Listener, Security};
    use Treatment::{Flag, Number, Restriction, Text};
    Some(match name {
        "per_listener_settings" | "retain_available" => Flag(Broker),
        "allow_anonymous" => Flag(Security),
        "listener_allow_anonymous"
        | "require_certificate"
        | "use_identity_as_username"
        | "use_subject_as_username"
        | "use_username_as_clientid" => Flag(Listener),
        "max_inflight_messages"
        | "max_keepalive"
        | "max_packet_size"
        | "message_size_limit"
        | "sys_interval"
        | "global_max_connections" => Number(Broker),
        "max_connections" | "max_qos" | "maximum_qos" | "max_topic_alias" => Number(Listener),
        "persistent_client_expiration" => Text(Broker),
        "queue_qos0_messages" => Flag(Broker),
        "password_file" | "acl_file" => Text(Security),
        "listener" | "port" | "bind_address" | "protocol" | "socket_domain" | "certfile" | "keyfile"
        | "cafile" | "capath" | "crlfile" => Text(Listener),
        "plugin" | "auth_plugin" => Restriction(Security, PLUGIN),
        "global_plugin" => Restriction(Broker, PLUGIN),
        "plugin_use" => Restriction(Listener, PLUGIN),
        "clientid_prefixes" => Restriction(Broker, "Revoq cannot restrict client identifiers by prefix"),
        "mount_point" => Restriction(Listener, "Revoq cannot confine a listener to a prefix; use a tenant"),
        "bind_interface" => Restriction(Listener, "Revoq binds addresses; give `listener` an IP address"),
        "psk_hint" => Restriction(Listener, "Revoq does not support TLS-PSK"),
        "tls_engine" => Restriction(Listener, "Revoq reads server keys only from files"),
        "accept_protocol_versions" => Restriction(Listener, "Revoq accepts every MQTT version"),
        "websockets_origin" => Restriction(Listener, "remove it, and set `origins` in the written listener"),
        "enable_proxy_protocol" | "proxy_protocol_v2_require_tls" => {
            Restriction(Listener, "remove it, and set `proxy_protocol` in the written listener")
        }
        _ => Treatment::Dropped(reason_to_drop(name)?),
    })
}

fn reason_to_drop(name: &str) -> Option<&'static str> {
    const DROPPED: &[(&str, &str)] = &[
        ("log_* connection_messages websockets_log_level", "Revoq logs to standard error"),
        ("pid_file user memory_limit", "configure this in the service manager"),
        (
            "persistence persistence_* retained_persistence autosave_* store_clean_interval",
            "the cluster stores sessions and retained messages; mosquitto.db is not imported",
        ),
        ("max_queued_* max_inflight_bytes", "Revoq's quota settings limit queues"),
        (
            "ciphers ciphers_tls1.3 dhparamfile tls_version tls_keyform tls_engine_kpass_sha1",
            "Revoq offers TLS 1.2 and 1.3 with fixed cipher suites",
        ),
        ("psk_file", "Revoq does not support TLS-PSK"),
        ("plugin_load plugin_opt_* auth_opt_* auth_plugin_deny_special_chars", "Revoq has no plugins"),
        (
            "allow_zero_length_clientid auto_id_prefix listener_auto_id_prefix",
            "Revoq assigns a random identifier to a client that sends none",
        ),
        (
            "allow_duplicate_messages check_retain_source disable_client_cert_date_checks enable_control_api \
             global_max_clients http_dir max_topic_alias_broker packet_buffer_size retain_expiry_interval \
             retry_interval set_tcp_nodelay upgrade_outgoing_qos websockets_headers_size",
            "Revoq has no such option",
        ),
    ];
    DROPPED.iter().find(|(names, _)| is_among(name, names)).map(|(_, reason)| *reason)
}

/// Whether a directive belongs to the `connection` above it.
pub(super) fn is_bridge_option(name: &str) -> bool {
    let names = "address addresses topic bridge_* remote_* local_* notification* cleansession clientid username \
                 password idle_timeout keepalive_interval restart_timeout round_robin start_type threshold \
                 try_private";
    is_among(name, names)
}

/// `names` are separated by spaces, and may end in a wildcard.
pub(super) fn is_among(name: &str, names: &str) -> bool {
    names
        .split(' ')
        .any(|known| known.strip_suffix('*').map_or(known == name, |prefix| name.starts_with(prefix)))
}
