//! Describes this node's listeners, so that the console can show how to connect to them.

use std::net::SocketAddr;
use std::sync::Arc;

use revoq_proto::v1;

use super::tls::ServerCertificate;
use crate::config::{Config, Listener, ListenerKind, LoginMode};

/// The node's TCP and TLS listeners.
pub(crate) struct ListenerDirectory {
    listeners: Vec<v1::MqttListener>,
    /// Set if the certificate comes from files, whose names can change at run time.
    own_certificate: Option<Arc<ServerCertificate>>,
}

impl ListenerDirectory {
    pub(crate) fn new<'a>(
        config: &Config,
        bound: impl Iterator<Item = (&'a Listener, SocketAddr)>,
        certificate: Option<Arc<ServerCertificate>>,
    ) -> ListenerDirectory {
        let issued_by_cluster = config.tls_certificate.is_empty();
        let host = match config.tls_names.as_slice() {
            [] => Some(&config.name),
            names => names.iter().find(|name| !name.starts_with('*')),
        };
        let plain =
            bound.filter(|(listener, _)| matches!(listener.kind, ListenerKind::Tcp | ListenerKind::Tls));
        let listeners = plain.map(|(listener, address)| v1::MqttListener {
            host: host.cloned().unwrap_or_default(),
            port: address.port().into(),
            tls: listener.kind.is_secure(),
            issued_by_cluster,
            requests_certificate: listener.request_certificate.unwrap_or(true),
            proxy_protocol: listener.proxy_protocol.unwrap_or(config.proxy_protocol),
            topic_token: listener.topic_token.as_ref().map_or_default(ToString::to_string),
            rejects_token: listener.require_certificate || listener.login == LoginMode::Ignored,
            rejects_certificate: listener.login == LoginMode::Required,
            tenant: listener.tenant.as_ref().map_or_default(ToString::to_string),
        });
        ListenerDirectory {
            listeners: listeners.collect(),
            own_certificate: certificate.filter(|_| !issued_by_cluster),
        }
    }

    pub(crate) fn describe(&self) -> Vec<v1::MqttListener> {
        let mut listeners = self.listeners.clone();
        if let Some(certificate) = &self.own_certificate {
            let host = certificate.host_name().unwrap_or_default();
            for listener in &mut listeners {
                listener.host.clone_from(&host);
            }
        }
        listeners
    }
}
