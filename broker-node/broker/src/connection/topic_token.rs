//! Clients that connect without credentials and authenticate with a token in the topic of their first packet.

use std::future::poll_fn;

use revoq_credentials::{ClientCertificateMode, Principal, SecretKind};
use revoq_session::{AdmissionDecision, ConnectRequest};

use super::login::AuthMethod;
use super::{ConnectionEvent, MqttConnection, assigned_id};
use crate::clock;
use crate::registry::ClientTransportKind;
use crate::transport::{HandshakeIdentity, ListenerTopicToken, PeerInfo, TopicToken};

/// How tokens in topics apply to a connection.
pub(super) struct TopicTokenRule {
    pub(super) pattern: TopicToken,
    origin: RuleOrigin,
}

#[derive(Clone, Copy)]
enum RuleOrigin {
    /// A listener with `topic_token` alone.
    Listener,
    /// A listener with `topic_token_required`.
    RequiringListener,
    /// The cluster setting. Backends share its listeners, and publish for several tokens.
    Setting,
}

impl TopicTokenRule {
    /// Returns whether the client may publish only under its own token.
    pub(super) fn restricts(&self, principal: &Principal) -> bool {
        match self.origin {
            RuleOrigin::Listener => false,
            RuleOrigin::RequiringListener => true,
            RuleOrigin::Setting => {
                principal.secret.as_ref().is_some_and(|secret| secret.kind == SecretKind::Token)
            }
        }
    }
}

impl MqttConnection {
    /// Returns the rule from the listener's options, or else from the setting.
    pub(super) fn topic_token_rule(&self, of_listener: Option<ListenerTopicToken>) -> Option<TopicTokenRule> {
        let (pattern, origin) = match of_listener {
            Some(ListenerTopicToken { pattern, is_required: false }) => (pattern, RuleOrigin::Listener),
            Some(ListenerTopicToken { pattern, is_required: true }) => {
                (pattern, RuleOrigin::RequiringListener)
            }
            None => (self.server.access.view.load().settings().topic_token.clone()?, RuleOrigin::Setting),
        };
        Some(TopicTokenRule { pattern, origin })
    }

    /// Returns whether the client must send a token in its first topic. This applies if it sent no login, and
    /// either has no certificate or its listener requires a token. Returns `false` while the node accepts no new
    /// clients, so that the client gets the usual rejection in CONNACK.
    pub(super) fn needs_topic_token(
        &self,
        peer_info: &PeerInfo,
        request: &ConnectRequest,
        rule: &TopicTokenRule,
    ) -> bool {
        let has_no_login = request.username.as_ref().is_none_or(|username| username.as_str().is_empty())
            && request.password.is_none()
            && self.authentication.is_none();
        let is_anonymous = matches!(peer_info.identity, HandshakeIdentity::Anonymous);
        let applies = match rule.origin {
            RuleOrigin::Listener => is_anonymous,
            RuleOrigin::RequiringListener => true,
            RuleOrigin::Setting => is_anonymous && self.accepts_topic_token_alone(peer_info),
        };
        has_no_login && applies && self.server.access.accepts_new_clients(clock::now())
    }

    fn accepts_topic_token_alone(&self, peer_info: &PeerInfo) -> bool {
        let mode = self.server.access.view.load().settings().client_certificate;
        mode != ClientCertificateMode::Required
            && peer_info.listener.accepts_login_alone()
            && !matches!(peer_info.transport, ClientTransportKind::Quic)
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
            request.client_id = assigned_id::new_client_id().ok();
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
