//! Server certificate selection and protocol negotiation.

use rcgen::CertificateParams;
use rustls::AlertDescription;
use rustls::pki_types::PrivatePkcs8KeyDer;

use super::certificates::{key, setting, view};
use super::*;

/// Generates a server certificate and key for these names.
pub(super) fn generate(names: &[&str]) -> (rcgen::Certificate, rcgen::KeyPair) {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let key = key();
    (CertificateParams::new(names).expect("names").self_signed(&key).expect("signing failed"), key)
}

pub(super) fn certified(names: &[&str]) -> CertifiedKey {
    let (certificate, key) = generate(names);
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    CertifiedKey::from_der(vec![certificate.der().clone()], key, &provider()).expect("the key should match")
}

/// Returns the certificate presented to a client that requests this name.
pub(super) fn presented(tls: &TestTlsServer, name: Option<&str>) -> CertificateDer<'static> {
    presented_chain(tls, name).swap_remove(0)
}

pub(super) fn presented_chain(tls: &TestTlsServer, name: Option<&str>) -> Vec<CertificateDer<'static>> {
    let mut config = ClientConfig::clone(&client(None, &TLS13));
    config.enable_sni = name.is_some();
    let name = ServerName::try_from(name.unwrap_or("unused").to_owned()).expect("a name");
    let client = ClientConnection::new(Arc::new(config), name).expect("a client");
    let (_, client) = handshake(tls, client).expect("handshake failed");
    client.peer_certificates().expect("a certificate").to_vec()
}

#[test]
fn sni_selects_the_certificate_and_defaults_to_the_first() {
    let tls = TestTlsServer::new(view([setting("client_certificate", "off")]));
    let first = certified(&["one.example", "Mixed.Example"]);
    let second = certified(&["*.devices.example", "one.example"]);
    let third = certified(&["a.devices.example"]);
    let leaves = [&first, &second, &third].map(|each| each.cert[0].clone());
    tls.certificate.set(first, vec![second, third]);
    for (name, expected) in [
        (Some("one.example"), 0),
        (Some("mixed.example"), 0),
        (Some("b.devices.example"), 1),
        (Some("B.Devices.Example"), 1),
        (Some("a.devices.example"), 2),
        (Some("b.a.devices.example"), 0),
        (Some("devices.example"), 0),
        (Some("other.example"), 0),
        (None, 0),
    ] {
        assert_eq!(presented(&tls, name), leaves[expected], "{name:?}");
    }
    let renewed = certified(&["a.devices.example"]);
    let leaf = renewed.cert[0].clone();
    tls.certificate.set(renewed, Vec::new());
    assert_eq!(presented(&tls, Some("b.devices.example")), leaf);
}

#[test]
fn alpn_accepts_a_known_protocol_or_none_and_rejects_others() {
    let tls = TestTlsServer::new(view([setting("client_certificate", "off")]));
    for (offered, chosen) in [
        (&["mqtt"][..], Some("mqtt")),
        (&["x-amzn-mqtt-ca"], Some("x-amzn-mqtt-ca")),
        (&["h2", "x-amzn-mqtt-ca", "mqtt"], Some("mqtt")),
        (&[], None),
    ] {
        let connection = connect(&tls, &offering(offered)).expect("handshake failed");
        assert_eq!(connection.alpn_protocol(), chosen.map(str::as_bytes), "{offered:?}");
    }
    for offered in [&["h2"][..], &["http/1.1", "MQTT"]] {
        let failed = connect(&tls, &offering(offered)).expect_err("unknown protocols should be rejected");
        assert_eq!(failed.client, Some(Error::AlertReceived(AlertDescription::NoApplicationProtocol)));
    }
}

fn offering(protocols: &[&str]) -> Arc<ClientConfig> {
    let mut config = ClientConfig::clone(&client(None, &TLS13));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Arc::new(config)
}
