//! Builds `mosquitto_pub` command lines for a POSIX shell.

use revoq_api::view::shell_word;
use revoq_proto::v1;

/// Stands for the host if the broker node does not know its name.
pub(super) const UNKNOWN_HOST: &str = "BROKER_HOST";
const PAYLOAD: &str = r#"{"temperature":21.5}"#;

/// How the client authenticates.
#[derive(Clone, Copy)]
pub(in crate::console) enum ClientCredential<'a> {
    Token(&'a str),
    Password {
        username: &'a str,
        password: &'a str,
    },
    /// `client.crt` and `client.key`.
    PemFiles,
    /// `client.p12`, which mosquitto cannot read directly.
    Pkcs12,
}

/// The client identifier and topic of a test message.
pub(super) struct TestMessage {
    pub(super) client_id: String,
    pub(super) topic: String,
}

/// Selects the listener that suits a credential best: encrypted, directly reachable and not a special one.
pub(super) fn select<'a>(
    listeners: impl Iterator<Item = &'a v1::MqttListener>,
    credential: ClientCredential<'_>,
) -> Option<&'a v1::MqttListener> {
    let is_login = matches!(credential, ClientCredential::Token(_) | ClientCredential::Password { .. });
    let usable = listeners
        .filter(|one| if is_login { !one.rejects_token } else { one.tls && !one.rejects_certificate });
    usable.min_by_key(|one| {
        (!one.tls, !is_login && !one.requests_certificate, one.proxy_protocol, !one.topic_token.is_empty())
    })
}

/// Returns the command. With MQTT 5.0 and QoS 1, the client reports a message that the broker rejects.
pub(super) fn publish(
    listener: &v1::MqttListener,
    credential: Option<ClientCredential<'_>>,
    message: &TestMessage,
) -> String {
    let host = if listener.host.is_empty() { UNKNOWN_HOST } else { &listener.host };
    let port = listener.port.to_string();
    let mut words = vec!["mosquitto_pub", "-h", host, "-p", &port];
    match (listener.tls, listener.issued_by_cluster) {
        (true, true) => words.extend(["--cafile", "ca.pem"]),
        (true, false) => words.push("--tls-use-os-certs"),
        (false, _) => {}
    }
    let mut preparation = "";
    match credential {
        Some(ClientCredential::Token(token)) => words.extend(["-u", token]),
        Some(ClientCredential::Password { username, password }) => {
            words.extend(["-u", username, "-P", password]);
        }
        Some(ClientCredential::PemFiles) => words.extend(["--cert", "client.crt", "--key", "client.key"]),
        Some(ClientCredential::Pkcs12) => {
            preparation = "openssl pkcs12 -in client.p12 -nodes -out client.pem && ";
            words.extend(["--cert", "client.pem", "--key", "client.pem"]);
        }
        None => {}
    }
    words.extend(["-V", "5", "-q", "1", "-i", &message.client_id, "-t", &message.topic, "-m", PAYLOAD]);
    preparation.to_owned() + &words.into_iter().map(shell_word).collect::<Vec<_>>().join(" ")
}

/// Returns a topic name that matches a filter.
pub(super) fn topic_matching(filter: &str) -> String {
    let levels = filter.split('/').map(|level| match level {
        "+" => "test",
        "#" => "telemetry",
        level => level,
    });
    levels.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_syntax_is_quoted() {
        for (word, expected) in
            [("a/b-1", "a/b-1"), ("", "''"), ("~", "'~'"), ("$a b", "'$a b'"), ("it's", r"'it'\''s'")]
        {
            assert_eq!(shell_word(word), expected);
        }
    }

    #[test]
    fn the_command_suits_the_listeners() {
        let tcp = v1::MqttListener { host: "h".to_owned(), port: 1, ..Default::default() };
        let browsers = v1::MqttListener { port: 2, tls: true, ..tcp.clone() };
        let mutual = v1::MqttListener {
            port: 3,
            requests_certificate: true,
            issued_by_cluster: true,
            ..browsers.clone()
        };
        let all = [tcp, browsers, mutual];
        let message = TestMessage { client_id: "c".to_owned(), topic: "t".to_owned() };
        let command = |count, credential| {
            let listener = select(all.iter().take(count), credential);
            listener.map_or_default(|listener| publish(listener, Some(credential), &message))
        };
        assert!(command(1, ClientCredential::Token("x")).contains("-p 1 -u x "));
        assert!(command(3, ClientCredential::Token("x")).contains("-p 2 --tls-use-os-certs -u x "));
        assert!(command(3, ClientCredential::PemFiles).contains("-p 3 --cafile ca.pem --cert "));
        assert_eq!(command(1, ClientCredential::PemFiles), "");
        let needs_both =
            [v1::MqttListener { rejects_token: true, rejects_certificate: true, ..all[2].clone() }];
        for credential in [ClientCredential::Token("x"), ClientCredential::PemFiles] {
            assert_eq!(select(needs_both.iter(), credential), None);
        }
    }
}
