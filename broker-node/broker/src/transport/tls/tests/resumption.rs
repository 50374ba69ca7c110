use revoq_credentials::{AdmissionVerdict, RejectionCause, State};
use rustls::HandshakeKind;

use super::certificates::{TestAuthority, denied, setting, view};
use super::*;
use crate::clock;

const DEVICE: &str = "urn:revoq:default:meter-1";

fn set_keys(tls: &TestTlsServer, keys: &[u8]) {
    let keys: Vec<_> = keys.iter().map(|key| ([*key; 16], [*key; 32])).collect();
    tls.tickets.set(keys.iter().map(|(name, key)| (&name[..], &key[..])));
}

fn kind(tls: &TestTlsServer, client: &Arc<ClientConfig>) -> HandshakeKind {
    connect(tls, client)
        .expect("handshake failed")
        .handshake_kind()
        .expect("the handshake should be complete")
}

#[test]
fn a_session_resumes_at_another_node_with_the_same_keys() {
    let authority = TestAuthority::new("devices");
    let new_server = || TestTlsServer::new(view([authority.change("devices", State::Active, true)]));
    let one = new_server();
    let two = new_server();
    let leaf = authority.issue(DEVICE);
    for version in [&TLS12, &TLS13] {
        let client = client(Some(&leaf), version);
        set_keys(&one, &[1]);
        set_keys(&two, &[1]);
        assert_eq!(kind(&one, &client), HandshakeKind::Full);
        assert_eq!(kind(&two, &client), HandshakeKind::Resumed);
        // After a rotation, the old key still decrypts, and new tickets use the new key.
        set_keys(&one, &[2, 1]);
        assert_eq!(kind(&one, &client), HandshakeKind::Resumed);
        set_keys(&two, &[2]);
        assert_eq!(kind(&two, &client), HandshakeKind::Resumed);
        // Once the key is dropped, a full handshake is needed.
        set_keys(&one, &[3]);
        assert_ne!(kind(&one, &client), HandshakeKind::Resumed);
        // Without keys, no tickets are issued.
        set_keys(&one, &[]);
        assert_ne!(kind(&one, &client), HandshakeKind::Resumed);
        assert_ne!(kind(&one, &client), HandshakeKind::Resumed);
    }
}

#[test]
fn a_resumed_handshake_is_evaluated_against_the_current_view() {
    let authority = TestAuthority::new("devices");
    let leaf = authority.issue(DEVICE);
    for version in [&TLS12, &TLS13] {
        let tls = TestTlsServer::new(view([authority.change("devices", State::Active, true)]));
        set_keys(&tls, &[1]);
        let client = client(Some(&leaf), version);
        connect(&tls, &client).expect("handshake failed");
        tls.publish(view([authority.change("devices", State::Active, true), denied(&leaf)]));
        // TLS itself accepts the client, because resumption skips the verifier.
        let connection = connect(&tls, &client).expect("resumption failed");
        assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Resumed));
        let chain = connection.peer_certificates().expect("the ticket should restore the chain");
        let now = clock::now().millis();
        let Ok(CertificateIdentity::Issued(principal)) = tls.trust.identify(&chain[0], now) else {
            panic!("expected a certificate from a known authority")
        };
        let verdict = tls.view.load().verdict(&principal, now);
        assert_eq!(verdict, AdmissionVerdict::Deny(RejectionCause::Certificate(State::Suspended)));
    }
}

#[test]
fn a_ticket_from_before_certificates_were_required_is_anonymous() {
    let tls = TestTlsServer::new(view([setting("client_certificate", "off")]));
    set_keys(&tls, &[1]);
    let client = client(None, &TLS13);
    connect(&tls, &client).expect("no certificate should be requested");
    tls.publish(view([setting("client_certificate", "required")]));
    let connection = connect(&tls, &client).expect("resumption failed");
    assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Resumed));
    assert!(connection.peer_certificates().is_none(), "the resumed client should be anonymous");
}
