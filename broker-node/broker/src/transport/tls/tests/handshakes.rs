use revoq_credentials::{AuthorityName, Millis, State, TransportCredential};
use rustls::{AlertDescription, CertificateError};

use super::certificates::{
    TestAuthority, TestCertificate, denied, revoked, self_signed_ca, setting, version_1, version_1_from, view,
};
use super::*;
use crate::clock;

const VERSIONS: [&SupportedProtocolVersion; 2] = [&TLS12, &TLS13];
const DEVICE: &str = "urn:revoq:default:meter-1";

fn identify(tls: &TestTlsServer, connection: &ServerConnection) -> CertificateIdentity {
    let chain = connection.peer_certificates().expect("there is a certificate");
    tls.trust.identify(&chain[0], clock::now().millis()).expect("the certificate should be valid")
}

fn rejection(
    tls: &TestTlsServer,
    leaf: Option<&TestCertificate>,
    version: &'static SupportedProtocolVersion,
) -> Box<HandshakeErrors> {
    connect(tls, &client(leaf, version)).expect_err("the handshake should fail")
}

fn alert(description: AlertDescription) -> Option<Error> {
    Some(Error::AlertReceived(description))
}

#[test]
fn an_issued_certificate_names_its_device() {
    let authority = TestAuthority::new("devices");
    let tls = TestTlsServer::new(view([authority.change("devices", State::Active, true)]));
    let signed_at = revoq_credentials::lineage::HistoryPosition::new(&[], 7);
    let leaf = authority.issue_at(DEVICE, signed_at);
    for version in VERSIONS {
        let connection = connect(&tls, &client(Some(&leaf), version)).expect("handshake failed");
        let CertificateIdentity::Issued(principal) = identify(&tls, &connection) else {
            panic!("expected a certificate from a known authority")
        };
        assert_eq!(principal.device.expect("a device").as_ref(), "meter-1");
        let TransportCredential::Certificate { fingerprint, authority, position, .. } = principal.credential
        else {
            panic!("expected a certificate credential")
        };
        assert_eq!(fingerprint, leaf.fingerprint());
        assert_eq!(authority.as_ref().map(AuthorityName::as_ref), Some("devices"));
        assert_eq!(position, Some(signed_at));
    }
}

#[test]
fn a_denied_certificate_gets_the_alert() {
    let authority = TestAuthority::new("devices");
    let known = authority.change("devices", State::Active, true);
    let issued = authority.issue(DEVICE);
    let registered = self_signed_ca();
    let tls = TestTlsServer::new(view([known, revoked(&issued), revoked(&registered)]));
    for (leaf, version) in
        [(&issued, &TLS12), (&issued, &TLS13), (&registered, &TLS12), (&registered, &TLS13)]
    {
        let HandshakeErrors { server, client } = *rejection(&tls, Some(leaf), version);
        assert_eq!(server, Error::InvalidCertificate(CertificateError::Revoked));
        assert_eq!(client, alert(AlertDescription::CertificateRevoked));
    }
    let known = authority.change("devices", State::Active, true);
    tls.publish(view([known, denied(&issued), denied(&registered)]));
    for leaf in [&issued, &registered] {
        connect(&tls, &client(Some(leaf), &TLS13)).expect("a suspension is only reported in CONNACK");
    }
}

#[test]
fn a_revoked_authority_denies_its_certificates() {
    let authority = TestAuthority::new("devices");
    let leaf = authority.issue(DEVICE);
    let tls = TestTlsServer::new(view([authority.change("devices", State::Revoked, true)]));
    let HandshakeErrors { client, .. } = *rejection(&tls, Some(&leaf), &TLS13);
    assert_eq!(client, alert(AlertDescription::CertificateRevoked));
    tls.publish(view([authority.change("devices", State::Suspended, true)]));
    connect(&tls, &super::client(Some(&leaf), &TLS13)).expect("a suspension is only reported in CONNACK");
}

#[test]
fn leaves_from_unknown_issuers_pass_the_handshake() {
    let stranger = TestAuthority::new("stranger").issue(DEVICE);
    let tls = TestTlsServer::new(view([]));
    for leaf in [&version_1(), &self_signed_ca(), &stranger] {
        for version in VERSIONS {
            let connection =
                connect(&tls, &client(Some(leaf), version)).expect("the signature should be valid");
            let CertificateIdentity::Unknown { fingerprint, .. } = identify(&tls, &connection) else {
                panic!("expected a certificate from an unknown authority")
            };
            assert_eq!(fingerprint, leaf.fingerprint());
        }
    }
}

#[test]
fn a_stolen_certificate_without_its_key_is_refused() {
    for (leaf, other) in [(version_1(), version_1()), (self_signed_ca(), self_signed_ca())] {
        let tls = TestTlsServer::new(view([]));
        for version in VERSIONS {
            let mut config = ClientConfig::clone(&client(None, version));
            config.client_auth_cert_resolver = resolver(leaf.chain(), &other);
            let HandshakeErrors { server, .. } =
                *connect(&tls, &Arc::new(config)).expect_err("the handshake should fail");
            assert_eq!(server, Error::InvalidCertificate(CertificateError::BadSignature));
        }
    }
}

#[test]
fn only_a_signing_authority_identifies_devices_and_only_in_its_tenant() {
    let authority = TestAuthority::new("devices");
    let foreign = authority.issue("urn:revoq:other:meter-1");
    let ours = authority.issue(DEVICE);
    let now = clock::now().millis();
    let tls = TestTlsServer::new(view([authority.change("devices", State::Active, true)]));
    assert!(matches!(tls.trust.identify(&foreign.chain()[0], now), Ok(CertificateIdentity::Unknown { .. })));
    let tls = TestTlsServer::new(view([authority.change("devices", State::Active, false)]));
    assert!(matches!(tls.trust.identify(&ours.chain()[0], now), Ok(CertificateIdentity::Unknown { .. })));
}

/// The lookup happens whichever intermediates are sent, and whether or not the leaf is cached.
#[test]
fn a_leaf_below_another_authority_is_always_looked_up() {
    let factory = TestAuthority::new("factory");
    let expired = factory.intermediate("line 7", 2001);
    let valid = factory.intermediate("line 8", 4000);
    let unrelated = TestAuthority::new("unrelated");
    for signs in [false, true] {
        let known = || factory.change("factory", State::Active, signs);
        let tls = TestTlsServer::new(view([known()]));
        for line in [&expired, &valid] {
            let leaf = line.issue(DEVICE);
            for intermediates in [&[][..], &[&line.der], &[&line.der, &factory.der], &[&unrelated.der]] {
                let mut config = ClientConfig::clone(&client(None, &TLS13));
                let intermediates = intermediates.iter().map(|der| CertificateDer::from((*der).clone()));
                let chain = leaf.chain().into_iter().chain(intermediates).collect();
                config.client_auth_cert_resolver = resolver(chain, &leaf);
                let config = Arc::new(config);
                for changes in
                    [vec![known()], vec![known(), unrelated.change("unrelated", State::Active, true)]]
                {
                    tls.publish(view(changes));
                    let connection = connect(&tls, &config).expect("the signature should be valid");
                    assert!(matches!(identify(&tls, &connection), CertificateIdentity::Unknown { .. }));
                }
            }
        }
    }
}

#[test]
fn a_certificate_that_is_not_valid_yet_is_refused_whatever_its_kind() {
    let authority = TestAuthority::new("devices");
    let tls = TestTlsServer::new(view([authority.change("devices", State::Active, true)]));
    let stranger = TestAuthority::new("stranger").issue_from(DEVICE, 3000);
    for leaf in [authority.issue_from(DEVICE, 3000), stranger, version_1_from(b"480101000000Z")] {
        // The second time, the leaf is cached.
        for version in VERSIONS.into_iter().chain(VERSIONS) {
            let HandshakeErrors { server, client } = *rejection(&tls, Some(&leaf), version);
            assert_eq!(server, Error::InvalidCertificate(CertificateError::NotValidYet));
            assert_eq!(client, alert(AlertDescription::CertificateExpired));
        }
        let later = Millis(40_000_000_000_000);
        tls.trust.identify(&leaf.chain()[0], later).expect("the certificate should be valid later");
    }
}

#[test]
fn an_expired_certificate_gets_its_own_alert() {
    let authority = TestAuthority::new("devices");
    let tls = TestTlsServer::new(view([authority.change("devices", State::Active, true)]));
    let leaf = authority.issue_until(DEVICE, 2001);
    let HandshakeErrors { server, client } = *rejection(&tls, Some(&leaf), &TLS13);
    assert_eq!(server, Error::InvalidCertificate(CertificateError::Expired));
    assert_eq!(client, alert(AlertDescription::CertificateExpired));
    // If the leaf was verified before it expired, the verdict reports the expiry.
    let leaf = authority.issue_until(DEVICE, 2030);
    tls.trust.identify(&leaf.chain()[0], clock::now().millis()).expect("the certificate should be valid");
    let identity = tls.trust.identify(&leaf.chain()[0], Millis(u64::MAX)).expect("the leaf should be cached");
    let CertificateIdentity::Issued(principal) = identity else {
        panic!("expected a certificate from a known authority")
    };
    let verdict = tls.view.load().verdict(&principal, Millis(u64::MAX));
    assert_eq!(
        verdict,
        revoq_credentials::AdmissionVerdict::Deny(revoq_credentials::RejectionCause::Expired)
    );
}

#[test]
fn the_client_certificate_setting_applies_without_a_restart() {
    let tls = TestTlsServer::new(view([setting("client_certificate", "off")]));
    let leaf = version_1();
    for version in VERSIONS {
        tls.publish(view([setting("client_certificate", "off")]));
        let connection =
            connect(&tls, &client(Some(&leaf), version)).expect("no certificate should be requested");
        assert!(connection.peer_certificates().is_none());
        tls.publish(view([setting("client_certificate", "optional")]));
        connect(&tls, &client(None, version)).expect("a certificate should be optional");
        let connection =
            connect(&tls, &client(Some(&leaf), version)).expect("a certificate should be accepted");
        assert!(connection.peer_certificates().is_some());
        tls.publish(view([setting("client_certificate", "required")]));
        let HandshakeErrors { server, .. } = *rejection(&tls, None, version);
        assert_eq!(server, Error::NoCertificatesPresented);
    }
}

#[test]
fn aes_128_is_chosen_though_clients_put_aes_256_first() {
    let tls = TestTlsServer::new(view([setting("client_certificate", "optional")]));
    for version in VERSIONS {
        let connection = connect(&tls, &client(None, version)).expect("handshake failed");
        let suite = connection.negotiated_cipher_suite().expect("the handshake is over").suite();
        let name = suite.as_str().expect("a cipher suite name");
        assert!(name.ends_with("AES_128_GCM_SHA256"), "{name}");
    }
}
