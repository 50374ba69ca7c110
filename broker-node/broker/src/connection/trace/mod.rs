//! Copies a connection's handshake and packets to the traces of its client.
//!
//! While any trace is open, every new connection keeps its packets until its client is identified.

mod packets;

use std::net::SocketAddr;

use bytes::Bytes;
use revoq_credentials::{DeviceName, TenantName};
use revoq_proto::diagnostics::ClientKey;

use super::MqttConnection;
use crate::clock;
use crate::history::ClientIdentity;
use crate::transport::{HandshakeIdentity, PeerInfo};

/// An owned [`ClientIdentity`].
pub(super) struct TracedClient {
    key: Option<ClientKey>,
    tenant: Option<TenantName>,
    device: Option<DeviceName>,
    client_id: String,
    real_id: String,
    address: SocketAddr,
}

impl MqttConnection {
    /// Starts or stops copying packets if a trace has opened or closed.
    #[inline]
    pub(super) fn follow_traces(&mut self) {
        let version = self.server.access.history.traces.version();
        if std::mem::replace(&mut self.trace_version, version) != version {
            match self.accepted.as_ref().map(|client| client.registered.entry().clone()) {
                Some(entry) => self.select_traces(&entry.identity()),
                None => self.session.set_capturing(version != 0),
            }
        }
    }

    /// Reports the handshake and the first packets, once the client is identified as far as possible.
    pub(super) fn trace_opening(&mut self, peer_info: &PeerInfo, client: &ClientIdentity<'_>) {
        self.select_traces(client);
        let certificate = || match &peer_info.identity {
            HandshakeIdentity::Issued(principal, _) | HandshakeIdentity::Unrecorded(principal, _) => {
                principal.certificate().map(|fingerprint| format!("certificate {fingerprint}"))
            }
            HandshakeIdentity::UnknownLeaf { fingerprint, .. } => {
                Some(format!("external certificate {fingerprint}"))
            }
            HandshakeIdentity::Invalid(_) => Some("invalid certificate".to_owned()),
            HandshakeIdentity::Anonymous | HandshakeIdentity::Bridge(_) => None,
        };
        let text = || {
            format!(
                "{}, {}",
                peer_info.transport.name(),
                certificate().as_deref().unwrap_or("no certificate")
            )
        };
        if self.traced.is_some() {
            self.server
                .access
                .history
                .traces
                .add(client, clock::now().boot, "handshake", &|| (text(), Bytes::new()));
            self.copy_packets();
        }
    }

    /// Passes on the packets since the last call. Call this before recording a decision about them.
    #[inline]
    pub(super) fn trace_packets(&mut self) {
        if self.traced.is_some() {
            self.copy_packets();
        }
    }

    #[cold]
    fn copy_packets(&mut self) {
        let Some(TracedClient { key, tenant, device, client_id, real_id, address }) = self.traced.as_deref()
        else {
            return;
        };
        let client = ClientIdentity {
            key: *key,
            tenant: tenant.as_ref(),
            device: device.as_ref(),
            client_id,
            real_id,
            address: *address,
        };
        let history = &self.server.access.history;
        let captured = self.session.take_captured();
        let now = clock::now().boot;
        for packet in &captured.packets {
            let kind = if packet.is_sent { "sent" } else { "received" };
            history.traces.add(&client, now, kind, &|| packets::describe(history, packet));
        }
        if captured.skipped > 0 {
            history.traces.count_skipped(&client, now, captured.skipped);
        }
    }

    fn select_traces(&mut self, client: &ClientIdentity<'_>) {
        let ClientIdentity { key, tenant, device, client_id, real_id, address } = *client;
        self.traced = self.server.access.history.traces.is_traced(client, clock::now().boot).then(|| {
            let tenant = tenant.cloned();
            let device = device.cloned();
            Box::new(TracedClient {
                key,
                tenant,
                device,
                client_id: client_id.to_owned(),
                real_id: real_id.to_owned(),
                address,
            })
        });
        self.session.set_capturing(self.traced.is_some());
    }
}
