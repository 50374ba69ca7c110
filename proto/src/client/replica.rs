//! The channel to one replica, which tells a slow replica from a silent one.
use std::error::Error as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::SetOnce;
use tokio::time::sleep;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::dialer::{ReadCounter, ReplicaDialer};
use crate::net;
use crate::unary::{ErasedCodec, erase_request};

/// A replica that sends nothing for this long is probed, and then has this long to send anything. A wrong
/// suspicion costs only a further request.
pub(super) const SILENCE: Duration = Duration::from_millis(50);

/// No release has this method, so every release rejects it without authorizing the caller or reading its state.
const PROBE_PATH: &str = "/revoq.v1.Probe/Ping";

type ProbeResult = Arc<SetOnce<Result<(), Status>>>;

pub(super) struct ReplicaChannel {
    pub(super) address: String,
    /// Shared with the channels that were derived from this one.
    dialer: Arc<Mutex<Arc<ReplicaDialer>>>,
    frame_size: Option<u32>,
    /// Runs the connections, whichever task uses the channel first.
    runtime: Handle,
    /// The channel, and the dialer that created it.
    open: Mutex<Option<(Arc<ReplicaDialer>, Channel)>>,
    /// Set when the first lookup of the address has ended.
    is_looked_up: AtomicBool,
    pub(super) reads: ReadCounter,
    /// The latest probe. Callers share it while it is open, so that none pile up at a replica that hangs.
    probe: Mutex<Option<ProbeResult>>,
}

impl ReplicaChannel {
    pub(super) fn new(address: &str, dialer: ReplicaDialer) -> ReplicaChannel {
        ReplicaChannel::sharing(address, Arc::new(Mutex::new(Arc::new(dialer))), None)
    }

    /// Returns a channel with a separate connection, which runs on the current runtime.
    pub(super) fn derive(&self, frame_size: Option<u32>) -> ReplicaChannel {
        ReplicaChannel::sharing(&self.address, Arc::clone(&self.dialer), frame_size)
    }

    fn sharing(
        address: &str,
        dialer: Arc<Mutex<Arc<ReplicaDialer>>>,
        frame_size: Option<u32>,
    ) -> ReplicaChannel {
        ReplicaChannel {
            address: address.to_owned(),
            dialer,
            frame_size,
            runtime: Handle::current(),
            open: Mutex::default(),
            is_looked_up: AtomicBool::default(),
            reads: ReadCounter::default(),
            probe: Mutex::default(),
        }
    }

    /// Makes this channel and those derived from it connect again.
    pub(super) fn set_dialer(&self, dialer: ReplicaDialer) {
        *lock(&self.dialer) = Arc::new(dialer);
    }

    pub(super) fn channel(&self) -> Channel {
        let mut open = lock(&self.open);
        let dialer = Arc::clone(&lock(&self.dialer));
        open.take_if(|(origin, _)| !Arc::ptr_eq(origin, &dialer));
        let (_, channel) = open.get_or_insert_with(|| {
            let _runtime = self.runtime.enter();
            let sized =
                ReplicaDialer::clone(&dialer).with(|endpoint| endpoint.max_frame_size(self.frame_size));
            (dialer, sized.counting(self.reads.clone()).connect_lazy())
        });
        channel.clone()
    }

    /// Waits for the first lookup, which must not count against the time that the replica has to respond.
    pub(super) async fn wait_for_lookup(&self) {
        if !self.is_looked_up.load(Ordering::Relaxed) {
            // If the lookup fails, so does the connection, which reports the error.
            _ = Box::pin(net::lookup_node(&self.address)).await;
            self.is_looked_up.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until the replica has responded to a request without effect, or the connection has failed.
    pub(super) async fn probe(&self) -> Result<(), Status> {
        self.start_probe().wait().await.clone()
    }

    fn start_probe(&self) -> ProbeResult {
        let mut latest = lock(&self.probe);
        latest.take_if(|result| result.initialized());
        let result = latest.get_or_insert_with(|| {
            let result = ProbeResult::default();
            let sender = Arc::clone(&result);
            let channel = self.channel();
            self.runtime.spawn(async move { sender.set(send_probe(channel).await).is_ok() });
            result
        });
        Arc::clone(result)
    }

    /// Resolves once the replica has sent nothing, not even in response to a probe. Any byte counts, because on a
    /// slow link that response waits behind other data.
    pub(super) async fn until_silent(&self) {
        loop {
            let before = self.reads.count();
            sleep(SILENCE).await;
            if self.reads.count() == before {
                self.start_probe();
                sleep(SILENCE).await;
            }
            if self.reads.count() == before {
                return;
            }
        }
    }
}

async fn send_probe(channel: Channel) -> Result<(), Status> {
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let request = erase_request(Request::new(()));
    match client.unary(request, PathAndQuery::from_static(PROBE_PATH), ErasedCodec).await {
        // A status that has a source was created locally, from a broken connection.
        Err(status) if status.source().is_some() => Err(status),
        _ => Ok(()),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
