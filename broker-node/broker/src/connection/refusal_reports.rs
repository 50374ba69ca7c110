//! Tells the operator why a connection ended between its handshake and CONNACK.

use std::error::Error as _;
use std::io;
use std::net::SocketAddr;

use revoq_credentials::Cause;
use revoq_credentials::QualifiedDevice;
use revoq_mqtt::ClientId;
use revoq_session::{CloseCause, Error, is_transient};

use super::rejection::ConnectRejection;
use super::{MqttConnection, MqttServer};
use crate::clock;
use crate::history::{Explanation, RefusedClient};
use crate::transport::tls::{describe_alert, received_alert};
use crate::transport::{HandshakeIdentity, OpeningBytes, PeerInfo, network};

impl MqttServer {
    /// Lowers the priority of an address under overload, unless the server caused the rejection.
    pub(super) fn deprioritize(&self, address: SocketAddr, rejection: &ConnectRejection) {
        if !is_transient(rejection.reason) {
            self.limiter.shedder.record_verdict(network(address.ip()), true);
        }
    }

    /// Records a rejected client for the operator. Repeats are only logged at debug level.
    pub(super) fn record_rejection(
        &self,
        address: SocketAddr,
        client_id: Option<&ClientId>,
        why: &Explanation,
        device: Option<QualifiedDevice>,
    ) {
        self.record(refusal(address, client_id, why, device));
    }

    fn record(&self, refusal: RefusedClient) {
        let owner = refusal.device_path();
        let address = refusal.address;
        let cause = refusal.why.text.clone();
        if self.access.refusals.record(refusal, network(address.ip()), clock::now().boot) {
            tracing::info!(address = %address.ip(), device = owner, cause, "client rejected");
        } else {
            tracing::debug!(%address, device = owner, cause, "client rejected");
        }
    }
}

fn refusal(
    address: SocketAddr,
    client_id: Option<&ClientId>,
    why: &Explanation,
    device: Option<QualifiedDevice>,
) -> RefusedClient {
    let time = clock::now().millis();
    let client_id = client_id.map_or("", ClientId::as_str).to_owned();
    RefusedClient { time, address, device, certificate: None, client_id, masked_id: None, why: why.clone() }
}

impl MqttConnection {
    /// Records a client that was not accepted. Without a `device`, its certificate identifies it.
    pub(super) fn record_refusal(
        &mut self,
        peer_info: &PeerInfo,
        client_id: Option<&ClientId>,
        masked_id: Option<ClientId>,
        why: &Explanation,
        device: Option<QualifiedDevice>,
    ) {
        let mut refusal = RefusedClient { masked_id, ..refusal(peer_info.address, client_id, why, device) };
        match &peer_info.identity {
            HandshakeIdentity::Issued(principal, _) if refusal.device.is_none() => {
                refusal.device = principal.qualified_device();
            }
            HandshakeIdentity::UnknownLeaf { fingerprint, .. } => refusal.certificate = Some(*fingerprint),
            _ => {}
        }
        self.trace_opening(peer_info, &refusal.identity());
        self.server.record(refusal);
    }

    /// Returns the reason to report for a connection that ended before admission or failed to re-authenticate.
    /// A peer without a certificate that disconnects without having sent anything is a health check, and is not
    /// reported.
    pub(super) fn rejection_cause(&self, cause: &CloseCause) -> Option<Explanation> {
        let awaits_admission = self.peer_info.is_some();
        Some(match cause {
            CloseCause::Refused(reason) => *ConnectRejection::new(*reason, reason.name()).why,
            CloseCause::Failed(error @ (Error::NotAuthenticated(_) | Error::AuthenticationTimeout(_))) => {
                Explanation::new(Cause::InvalidCredential, error.to_string())
            }
            CloseCause::Failed(error) if awaits_admission => {
                let violation = |summary| Explanation::new(Cause::ProtocolError, summary);
                match (self.opening.and_then(OpeningBytes::mismatch), error.source()) {
                    (Some(mismatch), _) => violation(mismatch.name.to_owned()).detailed(mismatch.remedy),
                    (None, Some(source)) => violation(error.to_string()).detailed(source),
                    (None, None) => violation(error.to_string()),
                }
            }
            CloseCause::ConnectionLost => {
                match (self.alert, self.opening, &self.peer_info.as_ref()?.identity) {
                    (Some(alert), ..) => {
                        Explanation::new(Cause::TlsAlert { failure: None }, "refused by the client")
                            .detailed(describe_alert(alert))
                    }
                    (_, Some(_), _) => Explanation::new(
                        Cause::ClientLeft,
                        "the client disconnected before CONNECT or authentication was complete",
                    ),
                    (.., HandshakeIdentity::Issued(..) | HandshakeIdentity::UnknownLeaf { .. }) => {
                        Explanation::new(
                            Cause::TlsAbandoned { failure: None },
                            "connection closed after the handshake",
                        )
                        .detailed("the client may not accept the server certificate's name")
                    }
                    _ => return None,
                }
            }
            _ => return None,
        })
    }

    /// Keeps the client's alert for when the connection is closed, and reports a client that violated TLS or
    /// WebSocket before it sent any MQTT.
    pub(super) fn record_read_error(&mut self, error: &io::Error) {
        self.alert = self.alert.or(received_alert(error));
        if let Some(peer_info) = &self.peer_info
            && self.alert.is_none()
            && self.opening.is_none()
            && error.kind() == io::ErrorKind::InvalidData
        {
            let why = Explanation::new(Cause::ProtocolError, "transport error").detailed(error);
            self.server.record_rejection(peer_info.address, None, &why, None);
            // Its end needs no second report.
            self.peer_info = None;
        }
    }
}
