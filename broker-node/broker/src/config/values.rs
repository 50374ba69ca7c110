//! Parsers for configuration values.

use std::fmt::Display;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use revoq_credentials::settings::size;
use revoq_proto::client::check_address;

const PAUSE_MAX: Duration = Duration::from_secs(3600);
const SIZE_SYNTAX: &str = "as a whole number with an optional unit: kB, MB, GB, TB, KiB, MiB, GiB or TiB";

pub(super) fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|error: T::Err| error.to_string())
}

pub(super) fn within(text: &str, min: u32, max: u32) -> Result<u32, String> {
    let value = parse(text).ok().filter(|value| (min..=max).contains(value));
    value.ok_or_else(|| format!("expected a whole number from {min} to {max}"))
}

pub(super) fn count(text: &str) -> Result<usize, String> {
    parse(text).map_err(|_| "expected a whole number".to_owned())
}

pub(super) fn positive(text: &str) -> Result<usize, String> {
    let value = parse(text).ok().filter(|value| *value > 0);
    value.ok_or_else(|| "expected a whole number of at least 1".to_owned())
}

/// Parses a size of at least one byte.
pub(super) fn bytes(text: &str) -> Result<usize, String> {
    let value = size::parse(text.trim()).and_then(|value| usize::try_from(value).ok());
    value.filter(|value| *value > 0).ok_or_else(|| format!("expected at least 1 byte, {SIZE_SYNTAX}"))
}

pub(super) fn bytes_within(text: &str, min: u32, max: u32) -> Result<u32, String> {
    let value = size::parse(text.trim()).and_then(|value| u32::try_from(value).ok());
    let value = value.filter(|value| (min..=max).contains(value));
    value.ok_or_else(|| format!("expected {min} to {max} bytes, {SIZE_SYNTAX}"))
}

/// Parses one or more addresses, or `off` for none.
pub(super) fn listen(text: &str) -> Result<Vec<SocketAddr>, String> {
    let wrong =
        || "expected off, or one or more address:port values such as 0.0.0.0:8883 or [::]:8883".to_owned();
    if text.trim() == "off" {
        return Ok(Vec::new());
    }
    let addresses: Vec<_> =
        list(text).iter().map(|part| parse(part)).collect::<Result<_, _>>().map_err(|_| wrong())?;
    if addresses.is_empty() { Err(wrong()) } else { Ok(addresses) }
}

pub(super) fn one_address(text: &str) -> Result<Option<SocketAddr>, String> {
    match listen(text)?.as_slice() {
        [] => Ok(None),
        [address] => Ok(Some(*address)),
        _ => Err("expected one address:port, or off".to_owned()),
    }
}

/// Parses `host` or `host:port`. An IPv6 address without a port needs no brackets.
pub(super) fn advertised(text: &str) -> Result<Option<String>, String> {
    let text = text.trim();
    match check_address(&with_port(text, 1)) {
        Ok(()) => Ok(Some(text.to_owned())),
        Err(_) => Err("expected host or host:port, such as node-1.example.com".to_owned()),
    }
}

/// Appends `port` to an [`advertised`] value, unless it already has one.
pub(crate) fn with_port(advertised: &str, port: u16) -> String {
    match advertised.parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]:{port}"),
        Err(_) if advertised.ends_with(']') || !advertised.contains(':') => format!("{advertised}:{port}"),
        Err(_) => advertised.to_owned(),
    }
}

/// Parses a URL path, in the encoded form that clients send.
pub(super) fn url_path(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"?#".contains(&byte);
    if text == "*" || (text.starts_with('/') && text.bytes().all(is_plain)) {
        Ok(text.to_owned())
    } else {
        Err("expected a path that begins with /, such as /mqtt, or * for any path".to_owned())
    }
}

/// Parses origins in the form that browsers send (RFC 6454 section 6.2).
pub(super) fn origins(text: &str) -> Result<Vec<String>, String> {
    let origins = list(text);
    let is_origin = |origin: &String| {
        origin == "null"
            || url::Url::parse(origin)
                .is_ok_and(|url| url.has_host() && origin.is_ascii() && origin.matches('/').count() == 2)
    };
    match origins.iter().find(|origin| !is_origin(origin)) {
        Some(origin) => Err(format!("{origin:?} is not an origin such as https://console.example.com")),
        None => Ok(origins),
    }
}

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    text.trim().parse().map_err(|_| "expected true or false".to_owned())
}

pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() { Err("expected a path".to_owned()) } else { Ok(PathBuf::from(text)) }
}

pub(super) fn paths(text: &str) -> Result<Vec<PathBuf>, String> {
    let paths: Vec<_> = list(text).into_iter().map(PathBuf::from).collect();
    if paths.is_empty() { Err("expected one or more paths".to_owned()) } else { Ok(paths) }
}

pub(super) fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

pub(super) fn addresses(text: &str) -> Result<Vec<String>, String> {
    let addresses = list(text);
    for address in &addresses {
        check_address(address).map_err(|error| error.to_string())?;
    }
    if addresses.is_empty() { Err("expected at least one host:port".to_owned()) } else { Ok(addresses) }
}

/// Parses a session expiry interval into whole seconds, as MQTT represents it.
pub(super) fn expiry(text: &str) -> Result<u32, String> {
    match text.trim() {
        "never" => Ok(u32::MAX),
        "0" => Ok(0),
        text => u32::try_from(duration(text)?.as_secs()).map_err(|_| "expected at most 100 years".to_owned()),
    }
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let time = revoq_credentials::settings::duration::parse(text)?;
    if time < Duration::from_millis(1) {
        Err("expected a duration of at least 1ms".to_owned())
    } else {
        Ok(time)
    }
}

/// Parses a delay from zero to one hour.
pub(super) fn pause(text: &str) -> Result<Duration, String> {
    let time =
        if text.trim() == "0" { Duration::ZERO } else { revoq_credentials::settings::duration::parse(text)? };
    if time > PAUSE_MAX { Err("expected at most 1h".to_owned()) } else { Ok(time) }
}
