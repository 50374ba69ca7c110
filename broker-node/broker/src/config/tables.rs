//! Parses the `[[listener]]` tables of the configuration file.

use std::net::SocketAddr;

use revoq_process::config::{Error, plain_text};
use toml::Value;

use super::keys::record_size;
use super::values::{boolean, listen, origins, parse, url_path};
use super::{Listener, ListenerKind, LoginMode};

pub(super) const NAME: &str = "listener";
const KEYS: &str = "kind, listen, path, origins, proxy_protocol, multi_stream, topic_token, topic_token_required, \
    request_certificate, trusted_proxies, tenant, require_certificate, login, tls_record_size_max, tls_record_per_packet";

/// Parses the value of the `listener` key.
pub(super) fn read(value: &Value, origin: &str) -> Result<Vec<Listener>, Error> {
    let tables =
        value.as_array().map(|tables| tables.iter().map(Value::as_table).collect::<Option<Vec<_>>>());
    let Some(Some(tables)) = tables else {
        return Err(Error::value(origin, NAME, value.type_str(), "expected [[listener]] tables".to_owned()));
    };
    let mut listeners = Vec::new();
    for (index, table) in tables.into_iter().enumerate() {
        listeners.extend(read_table(table, origin, index + 1)?);
    }
    Ok(listeners)
}

/// Parses one table, and returns a listener for each of its addresses.
fn read_table(table: &toml::Table, origin: &str, number: usize) -> Result<Vec<Listener>, Error> {
    let error = |key: &str, value: &str, problem| {
        Error::value(origin, &format!("[[listener]] number {number}: {key}"), value, problem)
    };
    let mut listener = Listener::new(ListenerKind::Tcp, SocketAddr::from(([0; 4], 0)));
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for (key, value) in table {
        let text = plain_text(value).map_err(|problem| error(key, value.type_str(), problem))?;
        let read = match key.as_str() {
            "kind" => text.parse().map(|read| listener.kind = read),
            "listen" => listen(&text).map(|read| addresses = read),
            "path" => url_path(&text).map(|read| listener.path = Some(read)),
            "origins" => origins(&text).map(|read| listener.origins = Some(read)),
            "proxy_protocol" => boolean(&text).map(|read| listener.proxy_protocol = Some(read)),
            "multi_stream" => boolean(&text).map(|read| listener.multi_stream = Some(read)),
            "topic_token" => parse(&text).map(|read| listener.topic_token = Some(read)),
            "topic_token_required" => boolean(&text).map(|read| listener.topic_token_required = read),
            "request_certificate" => boolean(&text).map(|read| listener.request_certificate = Some(read)),
            "trusted_proxies" => parse(&text).map(|read| listener.trusted_proxies = Some(read)),
            "tenant" => parse(&text).map(|read| listener.tenant = Some(read)),
            "require_certificate" => boolean(&text).map(|read| listener.require_certificate = read),
            "login" => parse(&text).map(|read| listener.login = read),
            "tls_record_size_max" => record_size(&text).map(|read| listener.tls_record_size_max = Some(read)),
            "tls_record_per_packet" => boolean(&text).map(|read| listener.tls_record_per_packet = read),
            _ => Err(format!("unknown key; valid keys are {KEYS}")),
        };
        read.map_err(|problem| error(key, &text, problem))?;
    }
    if !table.contains_key("kind") {
        let problem = "the key is missing: expected one of ".to_owned() + &ListenerKind::names();
        return Err(error("kind", "", problem));
    }
    if !table.contains_key("listen") {
        return Err(error("listen", "", "the key is missing: expected address:port".to_owned()));
    }
    if let Some((key, value, problem)) = conflict(&listener) {
        return Err(error(key, value, problem));
    }
    if listener.tls_record_size_max.is_some() && !listener.has_records() {
        let problem = format!("only kinds tls and wss support this, not {}", listener.kind.name());
        return Err(error("tls_record_size_max", "", problem));
    }
    if listener.tls_record_per_packet && listener.kind != ListenerKind::Tls {
        let problem = format!("only kind tls supports this, not {}", listener.kind.name());
        return Err(error("tls_record_per_packet", "true", problem));
    }
    Ok(addresses.into_iter().map(|address| Listener { address, ..listener.clone() }).collect())
}

/// Returns a key that does not fit the listener's other keys, with its value and the problem.
fn conflict(listener: &Listener) -> Option<(&'static str, &'static str, String)> {
    let kind = listener.kind;
    let is_quic = listener.kind == ListenerKind::Quic;
    let only = |kinds: &str| format!("only {kinds} this, not {}", kind.name());
    let no_websocket = !kind.is_websocket();
    let only_websocket = only("kinds ws and wss support");
    let no_quic = "QUIC listeners do not support this".to_owned();
    let rules = [
        ("path", "", listener.path.is_some() && no_websocket, &only_websocket),
        ("origins", "", listener.origins.is_some() && no_websocket, &only_websocket),
        ("trusted_proxies", "", listener.trusted_proxies.is_some() && no_websocket, &only_websocket),
        ("proxy_protocol", "true", listener.proxy_protocol == Some(true) && is_quic, &no_quic),
        ("topic_token", "", listener.topic_token.is_some() && is_quic, &no_quic),
        (
            "topic_token_required",
            "true",
            listener.topic_token_required && listener.topic_token.is_none(),
            &"set topic_token too".to_owned(),
        ),
        ("multi_stream", "", listener.multi_stream.is_some() && !is_quic, &only("kind quic supports")),
        (
            "request_certificate",
            "",
            listener.request_certificate.is_some() && !kind.is_secure(),
            &only("kinds tls, wss and quic support"),
        ),
        (
            "require_certificate",
            "true",
            listener.require_certificate
                && (!kind.is_secure() || listener.request_certificate == Some(false)),
            &"it needs kind tls, wss or quic, without request_certificate = false".to_owned(),
        ),
        (
            "login",
            "ignored",
            listener.login == LoginMode::Ignored && listener.topic_token.is_some(),
            &"a listener with topic_token must accept tokens".to_owned(),
        ),
    ];
    let (key, value, _, problem) = rules.into_iter().find(|(_, _, applies, _)| *applies)?;
    Some((key, value, problem.clone()))
}
