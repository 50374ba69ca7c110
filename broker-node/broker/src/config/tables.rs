//! Parses the `[[listener]]` tables of the configuration file.

use std::net::SocketAddr;

use toml::Value;

use super::values::{boolean, flatten, listen, origins, parse, url_path};
use super::{Listener, ListenerKind};
use crate::error::Error;

const KEYS: &str = "kind, listen, path, origins, proxy_protocol, multi_stream, topic_token, topic_token_required, \
    request_certificate, trusted_proxies";

/// The location of a table, for error messages.
struct ConfigTableLocation<'a> {
    /// The file.
    origin: &'a str,
    /// The position of the table, starting at 1.
    number: usize,
}

impl ConfigTableLocation<'_> {
    fn error(&self, key: &str, value: &str, problem: String) -> Error {
        let value = super::load::truncated(value);
        let key = format!("[[listener]] number {}: {key}", self.number);
        Error::Config { origin: self.origin.to_owned(), key, value, problem }
    }
}

/// Parses the value of the `listener` key.
pub(super) fn read(value: &Value, origin: &str) -> Result<Vec<Listener>, Error> {
    let tables =
        value.as_array().map(|tables| tables.iter().map(Value::as_table).collect::<Option<Vec<_>>>());
    let Some(Some(tables)) = tables else {
        let problem = "expected [[listener]] tables".to_owned();
        let value = value.type_str().to_owned();
        return Err(Error::Config { origin: origin.to_owned(), key: "listener".to_owned(), value, problem });
    };
    let mut listeners = Vec::new();
    for (index, table) in tables.into_iter().enumerate() {
        listeners.extend(read_table(table, &ConfigTableLocation { origin, number: index + 1 })?);
    }
    Ok(listeners)
}

/// Parses one table, and returns a listener for each of its addresses.
fn read_table(table: &toml::Table, location: &ConfigTableLocation<'_>) -> Result<Vec<Listener>, Error> {
    let mut listener = Listener::new(ListenerKind::Tcp, SocketAddr::from(([0; 4], 0)));
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for (key, value) in table {
        let text = flatten(value).ok_or_else(|| {
            let problem = "expected a string, a list of strings, true or false".to_owned();
            location.error(key, value.type_str(), problem)
        })?;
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
            _ => Err(format!("unknown key; valid keys are {KEYS}")),
        };
        read.map_err(|problem| location.error(key, &text, problem))?;
    }
    if !table.contains_key("kind") {
        let problem = "the key is missing: expected one of ".to_owned() + &ListenerKind::names();
        return Err(location.error("kind", "", problem));
    }
    if !table.contains_key("listen") {
        return Err(location.error("listen", "", "the key is missing: expected address:port".to_owned()));
    }
    if let Some((key, value, problem)) = conflict(&listener) {
        return Err(location.error(key, value, problem));
    }
    Ok(addresses.into_iter().map(|address| Listener { address, ..listener.clone() }).collect())
}

/// Returns a key that does not fit the listener's other keys, with its value and the problem.
fn conflict(listener: &Listener) -> Option<(&'static str, &'static str, String)> {
    let (kind, is_quic) = (listener.kind, listener.kind == ListenerKind::Quic);
    let only = |kinds: &str| format!("only {kinds} this, not {}", kind.name());
    let (no_websocket, only_websocket) = (!kind.is_websocket(), only("kinds ws and wss support"));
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
    ];
    let (key, value, _, problem) = rules.into_iter().find(|(_, _, applies, _)| *applies)?;
    Some((key, value, problem.clone()))
}
