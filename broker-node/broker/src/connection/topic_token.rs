//! Clients that connect without credentials and authenticate with a token in the topic of their first packet.

use std::future::poll_fn;

use revoq_session::{AdmissionDecision, ConnectRequest};

use super::login::AuthMethod;
use super::{ConnectionEvent, MqttConnection, admission};
use crate::clock;
use crate::transport::{HandshakeIdentity, PeerInfo, TopicToken};

impl MqttConnection {
    /// Returns whether the client must send a token in its first topic. This applies if it sent no login, and
    /// either has no certificate or `is_required` is set. Returns `false` while the node accepts no new
    /// clients, so that the client gets the usual rejection in CONNACK.
    pub(super) fn needs_topic_token(
        &self,
        peer_info: &PeerInfo,
        request: &ConnectRequest,
        is_required: bool,
    ) -> bool {
        let has_no_login = request.username.as_ref().is_none_or(|username| username.as_str().is_empty())
            && request.password.is_none()
            && self.authentication.is_none();
        has_no_login
            && (is_required || matches!(peer_info.identity, HandshakeIdentity::Anonymous))
            && self.server.access.accepts_new_clients(clock::now())
    }

    /// Sends CONNACK and waits for the client's first topic. The CONNACK reports no existing session, so
    /// `request` is changed to a clean start.
    pub(super) async fn await_topic_token(
        &mut self,
        request: &mut ConnectRequest,
        pattern: &TopicToken,
    ) -> Result<AuthMethod, ConnectionEvent> {
        if request.client_id.is_none() {
            // If no ID can be generated, the session rejects the client.
            request.client_id = admission::new_client_id().ok();
        }
        request.clean_start = true;
        let client_id = request.client_id.clone();
        self.session
            .handle_admission(clock::tick(clock::now()), AdmissionDecision::EarlyConnAck { client_id });
        match poll_fn(|cx| self.poll(cx)).await {
            ConnectionEvent::FirstTopic(topic) => {
                Ok(AuthMethod::TopicToken(pattern.token(&topic).map(str::to_owned)))
            }
            event => Err(event),
        }
    }
}
