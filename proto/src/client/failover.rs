//! Failover from a preferred replica to the next one.
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use super::attempts::Attempts;
use super::replica::ReplicaChannel;
use super::rotation::Rotation;
use super::{MESSAGE_LOG_FRAME_SIZE, Options, Persistence, ReplicaDialer, Tls};
use crate::{Error, net};

/// A name that takes longer to look up is not skipped.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// Lazily connected channels to the replicas of one cluster. Clones are cheap and share the preferred
/// replica.
///
/// Make unary calls with [`ControlChannel::call`]. For a stream, use [`ControlChannel::responsive`]; if the
/// stream breaks, call [`ControlChannel::failed`] before reconnecting.
#[derive(Clone)]
pub struct ControlChannel {
    rotation: Arc<Rotation>,
}

impl ControlChannel {
    /// Creates the channels without connecting. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::NoEndpoint`], and the errors of [`endpoint`](super::endpoint).
    pub fn new<A: AsRef<str>>(addresses: &[A], tls: &Tls, options: Options) -> Result<ControlChannel, Error> {
        let replicas = addresses
            .iter()
            .map(|address| {
                let address = address.as_ref();
                let dialer = ReplicaDialer::new(address, tls, options)?;
                net::prefetch_node(address);
                Ok(Arc::new(ReplicaChannel::new(address, dialer)))
            })
            .collect::<Result<Vec<_>, Error>>()?;
        if replicas.is_empty() {
            return Err(Error::NoEndpoint);
        }
        Ok(ControlChannel { rotation: Arc::new(Rotation::new(replicas)) })
    }

    /// Returns channels to the same replicas, with separate connections that must carry only traffic of the
    /// message log. Must be called within a tokio runtime.
    #[must_use]
    pub fn for_message_log(&self) -> ControlChannel {
        self.derive(Some(MESSAGE_LOG_FRAME_SIZE))
    }

    /// Returns channels to the same replicas, with separate connections that run on the current tokio runtime.
    #[must_use]
    pub fn separate(&self) -> ControlChannel {
        self.derive(None)
    }

    fn derive(&self, frame_size: Option<u32>) -> ControlChannel {
        let replicas = self.rotation.replicas.iter().map(|replica| Arc::new(replica.derive(frame_size)));
        ControlChannel { rotation: Arc::new(Rotation::new(replicas.collect())) }
    }

    /// Makes later calls use new connections with this configuration, also in clones and derived channels.
    /// Calls and streams in progress continue.
    ///
    /// # Errors
    /// The errors of [`endpoint`](super::endpoint).
    pub fn reconfigure(&self, tls: &Tls, options: Options) -> Result<(), Error> {
        for replica in &self.rotation.replicas {
            replica.set_dialer(ReplicaDialer::new(&replica.address, tls, options)?);
        }
        Ok(())
    }

    /// Reorders the replicas according to `seed`, such as a node ID.
    ///
    /// Clients with consecutive seeds spread evenly over the replicas. When a replica fails, its clients
    /// spread over all the other replicas instead of all moving to the same replica.
    #[must_use]
    pub fn in_order_of(self, seed: u64) -> ControlChannel {
        ControlChannel { rotation: Arc::new(self.rotation.shuffled(seed)) }
    }

    /// Returns the addresses in the order in which they are tried.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.rotation.replicas.iter().map(|replica| replica.address.as_str())
    }

    /// Returns the channel to the replica at `address`, if that is one of [`ControlChannel::addresses`].
    #[must_use]
    pub fn to(&self, address: &str) -> Option<Channel> {
        Some(self.rotation.replicas[self.rotation.position(address)?].channel())
    }

    /// Returns the address and channel of the preferred replica.
    #[must_use]
    pub fn current(&self) -> (&str, Channel) {
        let replica = &self.rotation.replicas[self.rotation.preferred()];
        (&replica.address, replica.channel())
    }

    /// Like [`ControlChannel::current`], but first fails over to a replica that responds, if there is one.
    pub async fn responsive(&self) -> (&str, Channel) {
        // If all replicas fail, so does the caller's request, which reports the error.
        _ = Attempts::new(&self.rotation, Persistence::CHANGE).next().await;
        self.current()
    }

    /// Resolves once the replica at `address` is silent while another one responds, and prefers that one. A
    /// caller that can repeat its stream elsewhere should then do so.
    pub async fn until_bypassed(&self, address: &str) {
        let Some(index) = self.rotation.position(address) else { return pending().await };
        let mut attempts = Attempts::new(&self.rotation, Persistence::READ);
        attempts.opened(index);
        // This cannot fail while an attempt is open.
        _ = attempts.next().await;
    }

    /// Makes the replica at `address` the preferred one. Returns `false` if there is none.
    pub fn prefer(&self, address: &str) -> bool {
        self.rotation.position(address).inspect(|index| self.rotation.prefer(*index)).is_some()
    }

    /// Makes the replica after `address` the preferred one, unless another caller has already failed over.
    pub fn failed(&self, address: &str) {
        if let Some(index) = self.rotation.position(address) {
            self.rotation.failed(index);
        }
    }

    /// Fails over past replicas whose names do not resolve, so that a list may name replicas that do not exist yet.
    pub async fn skip_missing(&self) {
        for _ in 0..self.rotation.replicas.len() {
            let (address, _) = self.current();
            if !matches!(timeout(LOOKUP_TIMEOUT, net::lookup_node(address)).await, Ok(Err(_))) {
                return;
            }
            self.failed(address);
        }
    }

    /// Calls the preferred replica, and fails over to the others as `persistence` allows.
    ///
    /// A silent replica delays the call by about 0.1 s. The exception is a replica that falls silent after it was
    /// sent a request that is not repeatable.
    ///
    /// # Errors
    /// The error that a replica responded with; `UNAVAILABLE`, listing each address, if none responded; or
    /// `UNKNOWN` if the connection broke after a non-repeatable request was sent.
    pub async fn call<T, F, R>(&self, persistence: Persistence, mut request: F) -> Result<T, Status>
    where
        F: FnMut(Channel) -> R,
        R: Future<Output = Result<T, Status>>,
    {
        let mut attempts = Attempts::new(&self.rotation, persistence);
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some((index, result)) = open.next() => match result {
                    Ok(response) => return Ok(response),
                    Err(status) => attempts.failed(index, status)?,
                },
                index = attempts.next() => {
                    let index = index?;
                    let replica = &self.rotation.replicas[index];
                    let response = request(replica.channel());
                    open.push(async move {
                        replica.wait_for_lookup().await;
                        (index, persistence.limit(response).await)
                    });
                }
            }
        }
    }
}

impl std::fmt::Debug for ControlChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.addresses()).finish()
    }
}
