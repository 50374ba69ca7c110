//! The registry entry of one connection, created at CONNECT.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use revoq_credentials::{DeviceName, Millis, Principal, QualifiedDevice, SessionStorageMode, TenantName};
use revoq_mqtt::{ClientId, Version};
use revoq_proto::diagnostics::ClientKey;

use super::activity::ConnectionActivity;
use super::inspection::InspectionRequests;
use crate::gate::{ConnectionGate, DisconnectCause};
use crate::history::ClientIdentity;
use crate::lookup::ClientDetails;
use crate::mailbox::DeliveryMailbox;

/// How a client is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ClientTransportKind {
    Tcp,
    Tls12,
    Tls13,
    WebSocket,
    SecureWebSocket12,
    SecureWebSocket13,
    Quic,
    Bridge,
}

impl ClientTransportKind {
    /// Returns the name that `revoqctl session list` shows.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ClientTransportKind::Tcp => "TCP",
            ClientTransportKind::Tls12 => "TLS 1.2",
            ClientTransportKind::Tls13 => "TLS 1.3",
            ClientTransportKind::WebSocket => "WebSocket",
            ClientTransportKind::SecureWebSocket12 => "WebSocket TLS 1.2",
            ClientTransportKind::SecureWebSocket13 => "WebSocket TLS 1.3",
            ClientTransportKind::Quic => "QUIC",
            ClientTransportKind::Bridge => "bridge",
        }
    }
}

/// A connection's identity, gate and mailbox.
#[derive(Debug)]
pub(crate) struct ConnectionEntry {
    /// Unique on this node.
    pub(crate) id: u64,
    pub(crate) key: ClientKey,
    pub(crate) activity: Mutex<ConnectionActivity>,
    /// The details that the connection has looked up for its policies, if any.
    pub(crate) details: Mutex<Option<Arc<ClientDetails>>>,
    /// Only its secret can change.
    principal: Mutex<Arc<Principal>>,
    pub(crate) tenant: TenantName,
    pub(crate) device: Option<DeviceName>,
    /// May contain a token. Reports and logs use [`ConnectionEntry::shown_id`].
    pub(crate) client_id: ClientId,
    /// Boxed, because few clients have one.
    masked_id: Option<Box<ClientId>>,
    pub(crate) version: Version,
    pub(crate) address: SocketAddr,
    pub(crate) transport: ClientTransportKind,
    pub(crate) connected: Millis,
    /// The earliest expiry of the client's credentials, which also ends the session. `u64::MAX` means never.
    not_after: AtomicU64,
    /// Whether the session persists after the connection closes.
    pub(crate) is_persistent: bool,
    /// Where the session is stored. Later changes of the setting do not affect this.
    pub(crate) storage: SessionStorageMode,
    pub(crate) gate: ConnectionGate,
    pub(crate) mailbox: DeliveryMailbox,
    /// The memory of its session's queue, in bytes, as last reported by the connection.
    pub(crate) queue_memory: AtomicUsize,
    /// Its part of the memory that clients fill by themselves, in bytes, as last reported by the connection.
    pub(crate) client_memory: AtomicUsize,
    /// The messages that were dropped because the client was too slow.
    pub(crate) dropped: AtomicU64,
    pub(crate) inspections: InspectionRequests,
    /// Set once the client is accepted. A connection that was never accepted does not count as cut.
    admitted: AtomicBool,
}

/// The parameters of a new [`ConnectionEntry`].
pub(crate) struct NewConnection {
    pub(crate) principal: Principal,
    pub(crate) client_id: ClientId,
    /// Set if the client ID contains the client's token.
    pub(crate) masked_id: Option<ClientId>,
    pub(crate) version: Version,
    pub(crate) address: SocketAddr,
    pub(crate) transport: ClientTransportKind,
    pub(crate) connected: Millis,
    pub(crate) is_persistent: bool,
    pub(crate) storage: SessionStorageMode,
}

impl ConnectionEntry {
    pub(super) fn new(id: u64, new: NewConnection) -> ConnectionEntry {
        let NewConnection {
            principal,
            client_id,
            masked_id,
            version,
            address,
            transport,
            connected,
            is_persistent,
            storage,
        } = new;
        let device = principal.device.as_ref().map_or("", DeviceName::as_str);
        ConnectionEntry {
            id,
            key: ClientKey::new(principal.tenant.as_str(), device, client_id.as_str()),
            activity: Mutex::default(),
            details: Mutex::default(),
            not_after: AtomicU64::new(expiry(&principal)),
            tenant: principal.tenant.clone(),
            device: principal.device.clone(),
            principal: Mutex::new(Arc::new(principal)),
            client_id,
            masked_id: masked_id.map(Box::new),
            version,
            address,
            transport,
            connected,
            is_persistent,
            storage,
            gate: ConnectionGate::default(),
            mailbox: DeliveryMailbox::default(),
            queue_memory: AtomicUsize::new(0),
            client_memory: AtomicUsize::new(0),
            dropped: AtomicU64::new(0),
            inspections: InspectionRequests::default(),
            admitted: AtomicBool::new(false),
        }
    }

    /// Returns `None` for an anonymous client.
    pub(crate) fn qualified_device(&self) -> Option<QualifiedDevice> {
        Some(QualifiedDevice::new(&self.tenant, self.device.as_ref()?))
    }

    pub(crate) fn identity(&self) -> ClientIdentity<'_> {
        ClientIdentity {
            key: Some(self.key),
            tenant: Some(&self.tenant),
            device: self.device.as_ref(),
            client_id: self.shown_id().as_str(),
            real_id: self.client_id.as_str(),
            address: self.address,
        }
    }

    /// Returns the client ID without the client's token.
    pub(crate) fn shown_id(&self) -> &ClientId {
        self.masked_id.as_deref().unwrap_or(&self.client_id)
    }

    /// Returns the client's current credentials.
    pub(crate) fn principal(&self) -> Arc<Principal> {
        self.principal.lock().clone()
    }

    /// Installs `new` if `authorize` succeeds. No sweep can read the principal in between.
    pub(super) fn replace_principal<T, E>(
        &self,
        new: Principal,
        authorize: impl FnOnce(&Principal) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut current = self.principal.lock();
        let authorized = authorize(&new)?;
        self.not_after.store(expiry(&new), Ordering::Relaxed);
        *current = Arc::new(new);
        Ok(authorized)
    }

    /// Returns when the session ends because a credential expires.
    #[inline]
    pub(crate) fn not_after(&self) -> Option<Millis> {
        Some(Millis(self.not_after.load(Ordering::Relaxed))).filter(|time| time.0 < u64::MAX)
    }

    pub(crate) fn admit(&self) {
        self.admitted.store(true, Ordering::SeqCst);
    }

    /// Returns whether administrators see this as a session: it was accepted, and has not been cut.
    pub(crate) fn is_live(&self) -> bool {
        self.admitted.load(Ordering::SeqCst) && self.gate.is_open()
    }

    /// Shuts the gate and wakes the task.
    pub(crate) fn cut(&self, why: DisconnectCause) -> bool {
        let shut = self.gate.shut(why);
        self.gate.wake();
        shut
    }

    /// Shuts the gate without waking the task. Returns whether that ended a live session.
    pub(super) fn shut_without_waking(&self, why: DisconnectCause) -> bool {
        let admitted = self.admitted.load(Ordering::SeqCst);
        self.gate.shut(why) && admitted
    }
}

fn expiry(principal: &Principal) -> u64 {
    principal.not_after().map_or(u64::MAX, |time| time.0)
}
