//! Validates the configuration of a bridge, and seals its secrets. No error repeats a secret.

use minicbor::bytes::ByteVec;
use reqwest::Url;
use revoq_credentials::bridge::{BridgeOptions, BridgeRule};
use revoq_credentials::limits::{BRIDGE_CREDENTIAL_BYTES_MAX, BRIDGE_RULE_BYTES_MAX};
use revoq_credentials::pem;
use revoq_credentials::x509;
use revoq_mqtt::Topic;
use revoq_pki::Seal;
use revoq_proto::v1;
use revoq_state::bridges::{BridgeAddress, BridgeConfig, BridgeProtocol};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use zeroize::Zeroizing;

use crate::error::Error;

const URL_SYNTAX: &str = "write mqtt://HOST[:PORT], or mqtts://HOST[:PORT] for TLS";
/// RFC 7301 section 3.1.
const ALPN_BYTES_MAX: usize = 255;

/// Replaces the fields of `config` that are present in the request.
pub fn configure(
    config: &mut BridgeConfig,
    request: &v1::ConfigureBridgeRequest,
    options: &v1::BridgeOptions,
    seal: &dyn Seal,
) -> Result<(), Error> {
    if request.url.is_some() || config.address.host.is_empty() {
        let address = parse_address(request.url.as_deref().unwrap_or_default())?;
        if address != config.address && config.sealed_password.is_some() && request.password.is_none() {
            let remedy =
                "a stored password is never sent to another address; give the password again, or remove it";
            return Err(Error::invalid("url", address, remedy));
        }
        let keeps_key = request.key.is_none() && request.certificate.as_deref() != Some("");
        if address != config.address && config.sealed_key.is_some() && keeps_key {
            let remedy = "a stored key is never used at another address; give the key again, or remove the certificate";
            return Err(Error::invalid("url", address, remedy));
        }
        config.address = address;
    }
    if !request.rules.is_empty() {
        config.rules = request.rules.iter().cloned().map(BridgeRule::try_from).collect::<Result<_, _>>()?;
    }
    config.protocol = match request.protocol.as_deref() {
        None => config.protocol,
        Some("3.1.1") => BridgeProtocol::V311,
        Some("" | "5" | "5.0") => BridgeProtocol::V5,
        Some(other) => return Err(Error::invalid("protocol", other, "give 3.1.1 or 5")),
    };
    configure_login(config, request, seal)?;
    configure_tls(config, request, seal)?;
    configure_options(config, options)
}

fn configure_options(config: &mut BridgeConfig, request: &v1::BridgeOptions) -> Result<(), Error> {
    let mut options = config.options.take().unwrap_or_default();
    options.clean_session = request.clean_session.unwrap_or(options.clean_session);
    options.omits_retain = request.retain.map_or(options.omits_retain, |retain| !retain);
    options.rate = request.rate.or(options.rate).filter(|rate| *rate > 0);
    options.alpn = request.alpn.clone().or(options.alpn).filter(|alpn| !alpn.is_empty());
    options.state_topic =
        request.state_topic.clone().or(options.state_topic).filter(|topic| !topic.is_empty());
    if let Some(text) = &request.offline_queue {
        options.offline_queue = text.parse()?;
    }
    if let Some(alpn) = &options.alpn {
        if printable("alpn", alpn)?.len() > ALPN_BYTES_MAX {
            return Err(invalid("alpn", format!("give at most {ALPN_BYTES_MAX} bytes")));
        }
        if !config.address.is_tls {
            return Err(Error::invalid("alpn", alpn, "ALPN needs TLS; use mqtts://, or remove it"));
        }
    }
    if let Some(topic) = &options.state_topic
        && (topic.len() > BRIDGE_RULE_BYTES_MAX || printable("state_topic", topic)?.parse::<Topic>().is_err())
    {
        let remedy = format!("give a topic without wildcards, of at most {BRIDGE_RULE_BYTES_MAX} bytes");
        return Err(Error::invalid("state_topic", topic, remedy));
    }
    config.options = Some(options).filter(|options| *options != BridgeOptions::default());
    Ok(())
}

fn configure_login(
    config: &mut BridgeConfig,
    request: &v1::ConfigureBridgeRequest,
    seal: &dyn Seal,
) -> Result<(), Error> {
    if let Some(client_id) = &request.client_id {
        config.client_id = printable("client_id", client_id)?;
    }
    if let Some(username) = &request.username {
        config.username = Some(printable("username", username)?).filter(|name| !name.is_empty());
    }
    match request.password.as_deref() {
        None => {}
        Some("") => config.sealed_password = None,
        Some(password) if password.len() > BRIDGE_CREDENTIAL_BYTES_MAX => {
            return Err(invalid("password", format!("give at most {BRIDGE_CREDENTIAL_BYTES_MAX} bytes")));
        }
        Some(password) => config.sealed_password = Some(seal.seal(password.as_bytes())?.into()),
    }
    if config.protocol == BridgeProtocol::V311
        && config.sealed_password.is_some()
        && config.username.is_none()
    {
        return Err(invalid("password", "with MQTT 3.1.1, it needs a username"));
    }
    Ok(())
}

fn configure_tls(
    config: &mut BridgeConfig,
    request: &v1::ConfigureBridgeRequest,
    seal: &dyn Seal,
) -> Result<(), Error> {
    if let Some(text) = &request.ca {
        config.roots = certificates("ca", text)?;
    }
    if let Some(text) = &request.certificate {
        config.certificates = certificates("certificate", text)?;
    }
    match request.key.as_deref() {
        None if !config.certificates.is_empty() => {}
        None | Some("") => config.sealed_key = None,
        Some(text) => {
            let key = pem::private_key("PEM", text).map_err(|error| invalid("key", error.to_string()))?;
            config.sealed_key = Some(seal.seal(&Zeroizing::new(key.der))?.into());
        }
    }
    match (config.certificates.first(), &config.sealed_key) {
        (None, None) => {}
        (Some(_), None) => return Err(invalid("certificate", "give its private key too")),
        (None, Some(_)) => return Err(invalid("key", "give its certificate too")),
        (Some(leaf), Some(sealed)) => check_key(leaf, &seal.open(sealed)?)?,
    }
    let needs_tls = config.sealed_key.is_some() || !config.roots.is_empty();
    if needs_tls && !config.address.is_tls {
        let remedy = "a client certificate or CA needs TLS; use mqtts://, or remove them";
        return Err(Error::invalid("url", &config.address, remedy));
    }
    Ok(())
}

fn parse_address(text: &str) -> Result<BridgeAddress, Error> {
    let url = Url::parse(text).map_err(|error| invalid("url", format!("{URL_SYNTAX} ({error})")))?;
    let (is_tls, default_port) = match url.scheme() {
        "mqtt" | "tcp" => (false, 1883),
        "mqtts" | "ssl" | "tls" => (true, 8883),
        _ => return Err(invalid("url", URL_SYNTAX)),
    };
    let host = url.host_str().unwrap_or_default();
    let port = url.port().unwrap_or(default_port);
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-[:]".contains(c));
    if !url.username().is_empty() || url.password().is_some() {
        Err(invalid("url", "give the username and password separately, because the URL is audited"))
    } else if url.path().len() > 1 || url.query().is_some() || url.fragment().is_some() {
        Err(invalid("url", format!("{URL_SYNTAX}, without a path")))
    } else if !is_host || port == 0 {
        Err(invalid("url", "give one ASCII host name or IP address, and a port from 1 to 65535"))
    } else {
        Ok(BridgeAddress { is_tls, host: host.to_ascii_lowercase(), port })
    }
}

fn printable(field: &'static str, text: &str) -> Result<String, Error> {
    if text.contains(char::is_control) {
        return Err(invalid(field, "remove the control characters"));
    }
    Ok(text.to_owned())
}

fn certificates(field: &'static str, text: &str) -> Result<Vec<ByteVec>, Error> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let all =
        pem::decode_all("PEM", pem::CERTIFICATE, text).map_err(|error| invalid(field, error.to_string()))?;
    if field == "ca" && all.iter().map(Vec::len).sum::<usize>() > BRIDGE_CREDENTIAL_BYTES_MAX {
        return Err(invalid(
            field,
            "the bundle is too large; give only the peer's CA, or none to trust the system's",
        ));
    }
    for (number, der) in (1_usize..).zip(&all) {
        x509::parse(der).map_err(|error| invalid(field, format!("certificate {number}: {error}")))?;
    }
    Ok(all.into_iter().map(ByteVec::from).collect())
}

/// The same check in rustls rejects certificates of X.509 version 1, which mosquitto accepts.
fn check_key(certificate: &[u8], key: &[u8]) -> Result<(), Error> {
    let key = PrivateKeyDer::try_from(key).ok().and_then(|key| any_supported_type(&key).ok());
    let key =
        key.ok_or_else(|| invalid("key", "give an ECDSA or Ed25519 key, or RSA with at least 2,048 bits"))?;
    let certified = x509::parse(certificate).map_err(|error| invalid("certificate", error.to_string()))?;
    if key.public_key().is_some_and(|public| public[..] != certified.spki[..]) {
        let subject = certified.subject_text;
        return Err(invalid("key", format!("it does not match the first certificate, that of {subject}")));
    }
    Ok(())
}

fn invalid(field: &'static str, remedy: impl Into<String>) -> Error {
    Error::invalid(field, "(hidden)", remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_normalized() {
        for (text, expected) in [
            ("mqtt://Old.Example", "mqtt://old.example:1883"),
            (" MQTTS://old.example/\n", "mqtts://old.example:8883"),
            ("ssl://[::1]:443", "mqtts://[::1]:443"),
            ("tcp://old_1:80", "mqtt://old_1:80"),
        ] {
            assert_eq!(parse_address(text).expect(text).to_string(), expected);
        }
    }

    #[test]
    fn an_invalid_address_names_its_problem_and_no_secret() {
        for (text, problem) in [
            ("", "mqtt://HOST"),
            ("old.example:1883", "mqtt://HOST"),
            ("wss://old.example", "mqtt://HOST"),
            ("mqtt://user:secret@old.example", "separately"),
            ("mqtt://old.example/secret", "without a path"),
            ("mqtt://old.example:65536", "port"),
            ("mqtt://old.example:0", "port"),
            ("mqtt://a.example,b.example", "one ASCII host"),
            ("mqtt://", "host"),
        ] {
            let error = parse_address(text).expect_err(text).to_string();
            assert!(error.contains(problem) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
