//! Parsers for configuration values. Each error says how to correct the value.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use axum::http::uri::Authority;
use revoq_credentials::NodeName;
use revoq_credentials::settings::duration;
use revoq_proto::client::check_address;
use revoq_proto::listen::present;

pub(super) fn node_name(value: &str) -> Result<(), String> {
    value.parse::<NodeName>().map(|_| ()).map_err(|error| error.to_string())
}

pub(super) fn directory(value: &str) -> Result<PathBuf, String> {
    file(value).map_err(|_| "expected a directory".to_owned())
}

/// Parses a listen address. `[::]` becomes `0.0.0.0` if the kernel has no IPv6.
pub(super) fn socket(value: &str) -> Result<SocketAddr, String> {
    let expected = "expected an IP address and a port, for example 10.0.0.7:9440";
    value.parse().map(present).map_err(|_| expected.to_owned())
}

pub(super) fn file(value: &str) -> Result<PathBuf, String> {
    if value.is_empty() { Err("expected a file".to_owned()) } else { Ok(PathBuf::from(value)) }
}

/// Parses comma-separated host names, ignoring case, whitespace and trailing slashes.
pub(super) fn hosts(value: &str) -> Result<Vec<String>, String> {
    let hosts: Vec<_> =
        value.split(',').map(|host| host.trim().trim_end_matches('/').to_ascii_lowercase()).collect();
    let is_host = |host: &String| {
        let authority = host.parse::<Authority>();
        authority.is_ok_and(|authority| !authority.host().is_empty() && !host.contains('@'))
    };
    match hosts.iter().all(is_host) {
        true => Ok(hosts),
        false => Err("expected names such as revoq.example.com, or revoq.example.com:8443".to_owned()),
    }
}

pub(super) fn host_port(value: &str) -> Result<(), String> {
    check_address(value).map_err(|_| "expected host:port, for example replica-1.example:9440".to_owned())
}

pub(super) fn cluster(value: &str) -> Result<(), String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if (1..=32).contains(&value.len()) && value.chars().all(plain) {
        return Ok(());
    }
    Err("expected 1 to 32 letters, digits and . _ -".to_owned())
}

pub(super) fn token(value: &str) -> Result<(), String> {
    value.parse::<revoq_proto::token::JoinToken>().map(|_| ()).map_err(|error| error.to_string())
}

pub(super) fn endpoints(value: &str) -> Result<Vec<String>, String> {
    let list: Vec<String> = value.split(',').map(|endpoint| endpoint.trim().to_owned()).collect();
    list.iter().try_for_each(|endpoint| host_port(endpoint))?;
    Ok(list)
}

pub(super) fn time(value: &str) -> Result<Duration, String> {
    let time = duration::parse(value)?;
    let range = Duration::from_millis(1)..=Duration::from_secs(3_600);
    if range.contains(&time) { Ok(time) } else { Err("expected a duration from 1ms to 1h".to_owned()) }
}

pub(super) fn interval(value: &str) -> Result<Duration, String> {
    let time = duration::parse(value)?;
    let range = Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
    if range.contains(&time) { Ok(time) } else { Err("expected a duration from 1s to 365d".to_owned()) }
}

/// Parses the location of an archive. Empty text or `off` unsets it.
pub(super) fn archive(value: &str) -> Result<Option<String>, String> {
    let is_revision = |(_, end): (&str, &str)| end.parse::<u64>().is_ok();
    match value.trim() {
        "" | "off" => Ok(None),
        value if value.starts_with('~') => Err("`~` is not expanded; give the full path".to_owned()),
        value if value.rsplit_once('@').is_some_and(is_revision) => {
            Err("remove `@REVISION`, which belongs only in `restore`".to_owned())
        }
        value => revoq_archive::Location::parse(value).map(|_| Some(value.to_owned())),
    }
}

/// Parses a size of at least `mebibytes_min` MiB.
pub(super) fn size(value: &str, mebibytes_min: usize) -> Result<usize, String> {
    let bytes =
        revoq_credentials::settings::size::parse(value.trim()).and_then(|bytes| bytes.try_into().ok());
    let expected = || format!("expected a size of at least {mebibytes_min}MiB, in bytes, KiB, MiB or GiB");
    bytes.filter(|bytes: &usize| *bytes >= mebibytes_min << 20).ok_or_else(expected)
}

pub(super) fn boolean(value: &str) -> Result<bool, String> {
    value.parse().map_err(|_| "expected true or false".to_owned())
}

pub(super) fn count(value: &str) -> Result<usize, String> {
    value.parse().ok().filter(|n| *n > 0).ok_or_else(|| "expected a whole number above 0".to_owned())
}
