//! Parses the `[[listener]]` tables of the configuration file.

use std::net::SocketAddr;

use toml::Value;

use super::values::{boolean, flatten, listen, origins, parse, url_path};
use super::{Listener, ListenerKind};
use crate::error::Error;

const KEYS: &str =
    "kind, listen, path, origins, proxy_protocol, multi_stream, topic_token, topic_token_required";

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
    let mut kind: Option<ListenerKind> = None;
    let mut addresses: Vec<SocketAddr> = Vec::new();
    let (mut path, mut allowed, mut proxy_protocol, mut multi_stream) = (None, None, None, None);
    let (mut topic_token, mut topic_token_required) = (None, false);
    for (key, value) in table {
        let text = flatten(value).ok_or_else(|| {
            let problem = "expected a string, a list of strings, true or false".to_owned();
            location.error(key, value.type_str(), problem)
        })?;
        let read = match key.as_str() {
            "kind" => text.parse().map(|read| kind = Some(read)),
            "listen" => listen(&text).map(|read| addresses = read),
            "path" => url_path(&text).map(|read| path = Some(read)),
            "proxy_protocol" => boolean(&text).map(|read| proxy_protocol = Some(read)),
            "multi_stream" => boolean(&text).map(|read| multi_stream = Some(read)),
            "topic_token" => parse(&text).map(|read| topic_token = Some(read)),
            "topic_token_required" => boolean(&text).map(|read| topic_token_required = read),
            "origins" => origins(&text).map(|read| allowed = Some(read)),
            _ => Err(format!("unknown key; valid keys are {KEYS}")),
        };
        read.map_err(|problem| location.error(key, &text, problem))?;
    }
    let kind = kind.ok_or_else(|| {
        location.error("kind", "", "the key is missing: expected one of ".to_owned() + &ListenerKind::names())
    })?;
    if !table.contains_key("listen") {
        return Err(location.error("listen", "", "the key is missing: expected address:port".to_owned()));
    }
    if let Some(key) =
        ["path", "origins"].into_iter().find(|key| table.contains_key(*key) && !kind.is_websocket())
    {
        return Err(location.error(
            key,
            "",
            format!("only kinds ws and wss support this, not {}", kind.name()),
        ));
    }
    if kind == ListenerKind::Quic && proxy_protocol == Some(true) {
        return Err(location.error(
            "proxy_protocol",
            "true",
            "QUIC listeners do not support this".to_owned(),
        ));
    }
    if kind == ListenerKind::Quic && topic_token.is_some() {
        return Err(location.error("topic_token", "", "QUIC listeners do not support this".to_owned()));
    }
    if topic_token_required && topic_token.is_none() {
        return Err(location.error("topic_token_required", "true", "set topic_token too".to_owned()));
    }
    if kind != ListenerKind::Quic && multi_stream.is_some() {
        let problem = format!("only kind quic supports this, not {}", kind.name());
        return Err(location.error("multi_stream", "", problem));
    }
    let listener = |address| Listener {
        path: path.clone(),
        origins: allowed.clone(),
        proxy_protocol,
        multi_stream,
        topic_token: topic_token.clone(),
        topic_token_required,
        ..Listener::new(kind, address)
    };
    Ok(addresses.into_iter().map(listener).collect())
}
