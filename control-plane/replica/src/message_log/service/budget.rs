//! The memory budget for responses to reads.
//!
//! The size of a response is known only after the read. A few reads therefore run at a time, and each then
//! reserves the size of its result. If not enough memory is free, the result is dropped, and the read is
//! repeated once enough memory is free. The reservation lasts until HTTP/2 has written the response to the
//! socket.
//!
//! Tenants take turns at those few reads. A long read takes one turn for each of its parts, and ends with the part during
//! which its call is cancelled.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use futures_util::future::MapOk;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use revoq_credentials::TenantName;
use revoq_proto::client::with_small_frames;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use tonic::Response;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::NamedService;
use tower::Service;

use crate::blocking::run_blocking;
use crate::counts::{LimitKind, ReplicaCounters};
use crate::error::Error;
use crate::slots::SharedSlots;

/// The number of concurrent reads on a small machine.
const READS_MIN: usize = 4;
/// A larger machine runs one read per CPU, if the budget has this many bytes for each.
const BYTES_PER_READ: usize = 8 * 1024 * 1024;
/// Each broker node may hold at most `1 / SHARES` of the budget, so that a stalled node cannot exhaust it.
const SHARES: usize = 4;
/// The reserve is this many times smaller than the budget, and a small response than a node's share of the reserve.
const RESERVE_DIVISOR: u32 = 16;
/// How long a read waits while unsent responses fill their share of the replica's memory. The broker node
/// then tries another replica.
const WAIT_MAX: Duration = Duration::from_secs(2); // limit: storage

/// Limits the total size of unsent responses.
pub(super) struct ResponseBudget {
    reads: SharedSlots,
    shared: MemoryPool,
    /// For small responses while `shared` is exhausted, so that one tenant's large messages do not stop the
    /// reads of others.
    reserve: MemoryPool,
    counts: ReplicaCounters,
}

/// Bytes of which each node may hold a share.
struct MemoryPool {
    /// The free bytes of the whole pool.
    total: Arc<Semaphore>,
    /// The free bytes of each node that has a read in progress.
    nodes: Mutex<HashMap<u64, Weak<Semaphore>>>,
    /// The size of one node's share. A larger response takes the whole share.
    share: u32,
}

/// Bytes taken from a node's share and from the whole pool.
type BudgetPermits = [OwnedSemaphorePermit; 2];

/// The memory reserved for one response.
struct MemoryReservation {
    _permits: BudgetPermits,
    bytes: i64,
    gauge: Gauge,
}

impl ResponseBudget {
    pub(super) fn new(bytes: usize, counts: ReplicaCounters) -> ResponseBudget {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        ResponseBudget {
            reads: SharedSlots::beside_cluster(cpus.min(bytes / BYTES_PER_READ).max(READS_MIN)),
            shared: MemoryPool::new(bytes),
            reserve: MemoryPool::new(bytes / RESERVE_DIVISOR as usize),
            counts,
        }
    }

    /// Runs `read`, possibly more than once, and returns a response that holds its reservation. `read` returns `None` if it
    /// needs another turn. `tenant` is `None` if the read serves several tenants.
    pub(super) async fn respond<T: prost::Message + 'static>(
        &self,
        node: u64,
        tenant: Option<&TenantName>,
        read: impl Fn() -> Result<Option<T>, Error> + Send + Sync + 'static,
    ) -> Result<Response<T>, Error> {
        let read = Arc::new(read);
        let share = self.shared.share_of(node);
        let mut reserved = None::<BudgetPermits>;
        let mut deadline = None;
        loop {
            let read = Arc::clone(&read);
            let turn = self.reads.acquire(tenant.cloned(), 1).await;
            let (reply, turn) = run_blocking(move || Ok((read()?, turn))).await?;
            let Some(reply) = reply else { continue };
            let bytes = reply.encoded_len();
            let charge = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.shared.share);
            let enough = reserved.take().filter(|[permit, _]| permit.num_permits() >= charge as usize);
            let permits = enough.or_else(|| self.shared.try_reserve(&share, charge));
            if let Some(permits) = permits.or_else(|| self.try_reserve_small(node, charge)) {
                let reservation = MemoryReservation::new(permits, bytes, &self.counts.response_bytes);
                let mut response = Response::new(reply);
                response.extensions_mut().insert(Arc::new(reservation));
                return Ok(response);
            }
            drop((reply, turn));
            self.counts.limit(LimitKind::Responses, 1);
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + WAIT_MAX);
            reserved = timeout_at(deadline, self.shared.reserve(&share, charge)).await.ok().flatten();
            if reserved.is_none() {
                let why = "too many responses of this replica are waiting to be sent: try again";
                return Err(Error::Unavailable(why.to_owned()));
            }
        }
    }

    fn try_reserve_small(&self, node: u64, bytes: u32) -> Option<BudgetPermits> {
        let is_small = bytes <= self.reserve.share / RESERVE_DIVISOR;
        is_small.then(|| self.reserve.try_reserve(&self.reserve.share_of(node), bytes))?
    }
}

impl MemoryPool {
    fn new(bytes: usize) -> MemoryPool {
        let share = u32::try_from(bytes / SHARES).unwrap_or(u32::MAX);
        MemoryPool { total: Arc::new(Semaphore::new(bytes)), nodes: Mutex::default(), share }
    }

    fn share_of(&self, node: u64) -> Arc<Semaphore> {
        let mut nodes = self.nodes.lock();
        if let Some(share) = nodes.get(&node).and_then(Weak::upgrade) {
            return share;
        }
        nodes.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.share as usize));
        nodes.insert(node, Arc::downgrade(&share));
        share
    }

    fn try_reserve(&self, share: &Arc<Semaphore>, bytes: u32) -> Option<BudgetPermits> {
        let of_node = Arc::clone(share).try_acquire_many_owned(bytes).ok()?;
        Some([of_node, Arc::clone(&self.total).try_acquire_many_owned(bytes).ok()?])
    }

    /// Takes the node's share first, so that only reads within their share queue for the whole pool.
    async fn reserve(&self, share: &Arc<Semaphore>, bytes: u32) -> Option<BudgetPermits> {
        let of_node = Arc::clone(share).acquire_many_owned(bytes).await.ok()?;
        Some([of_node, Arc::clone(&self.total).acquire_many_owned(bytes).await.ok()?])
    }
}

impl MemoryReservation {
    fn new(permits: BudgetPermits, bytes: usize, gauge: &Gauge) -> MemoryReservation {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        gauge.inc_by(bytes);
        MemoryReservation { _permits: permits, bytes, gauge: gauge.clone() }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.gauge.dec_by(self.bytes);
    }
}

/// Moves the reservation of each response to its encoded bytes, which HTTP/2 keeps until they are sent.
#[derive(Clone)]
pub struct HoldUntilSent<S>(pub(super) S);

/// Encoded bytes of a response, with their reservation.
struct UnsentBytes {
    bytes: Bytes,
    _reservation: Arc<MemoryReservation>,
}

impl AsRef<[u8]> for UnsentBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

type HttpResponse = http::Response<Body>;

impl<S: NamedService> NamedService for HoldUntilSent<S> {
    const NAME: &'static str = S::NAME;
}

impl<R, S: Service<R, Response = HttpResponse>> Service<R> for HoldUntilSent<S> {
    type Response = HttpResponse;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(HttpResponse) -> HttpResponse>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let hold: fn(HttpResponse) -> HttpResponse = hold;
        self.0.call(request).map_ok(hold)
    }
}

fn hold(mut response: HttpResponse) -> HttpResponse {
    let Some(reservation) = response.extensions_mut().remove::<Arc<MemoryReservation>>() else {
        // Only the leader's stream has a body without a reservation.
        return response.map(with_small_frames);
    };
    let unsent =
        move |bytes| Bytes::from_owner(UnsentBytes { bytes, _reservation: Arc::clone(&reservation) });
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&unsent))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 4_000;

    async fn respond(budget: &ResponseBudget, node: u64, bytes: usize) -> Result<Response<Bytes>, Error> {
        budget.respond(node, None, move || Ok(Some(Bytes::from(vec![0; bytes])))).await
    }

    #[tokio::test]
    async fn endless_reads_leave_turns_for_another_tenant_and_stop_with_their_calls() {
        let budget = Arc::new(ResponseBudget::new(BUDGET, ReplicaCounters::default()));
        let (running, mut turns) = tokio::sync::mpsc::channel(1);
        let mut calls = tokio::task::JoinSet::new();
        for number in 0..12 * READS_MIN {
            let budget = Arc::clone(&budget);
            let running = running.clone();
            let tenant = format!("busy-{}", number % READS_MIN).parse::<TenantName>().ok();
            let read = move || {
                _ = running.try_send(());
                Ok(None::<Bytes>)
            };
            calls.spawn(async move { budget.respond(1, tenant.as_ref(), read).await.is_ok() });
        }
        turns.recv().await;
        for tenant in ["quiet".parse::<TenantName>().ok(), None] {
            budget.respond(1, tenant.as_ref(), || Ok(Some(Bytes::new()))).await.expect("it gets a turn");
        }
        drop((calls, running));
        // The channel closes with the last read.
        while turns.recv().await.is_some() {}
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_node_holds_only_its_share() {
        let counts = ReplicaCounters::default();
        let budget = ResponseBudget::new(BUDGET, counts.clone());
        let stalled = respond(&budget, 1, 2 * BUDGET).await.expect("one response always fits");
        assert!(matches!(respond(&budget, 1, 10).await, Err(Error::Unavailable(_))));
        assert_eq!(counts.limit_of("responses"), 1);
        respond(&budget, 2, 2 * BUDGET).await.expect("another node is served");
        drop(stalled);
        respond(&budget, 1, 10).await.expect("its share is free again");
        assert_eq!(counts.response_bytes.get(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn small_responses_pass_large_ones_within_the_reserve() {
        let budget = ResponseBudget::new(BUDGET, ReplicaCounters::default());
        let mut unsent = vec![respond(&budget, 1, BUDGET).await.expect("one response always fits")];
        assert!(respond(&budget, 1, 2).await.is_err(), "4 bytes are not small");
        // Each is encoded in 3 bytes, and the node's share of the reserve has 62.
        for _ in 0..20 {
            unsent.push(respond(&budget, 1, 1).await.expect("the reserve has room"));
        }
        assert!(matches!(respond(&budget, 1, 1).await, Err(Error::Unavailable(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_waits_until_the_bytes_of_another_are_sent() {
        let counts = ReplicaCounters::default();
        let budget = ResponseBudget::new(BUDGET, counts.clone());
        let mut unsent = Vec::new();
        for node in 1..=4 {
            let (_, bytes, extensions) = respond(&budget, node, BUDGET).await.expect("it fits").into_parts();
            let mut response = http::Response::new(Body::new(http_body_util::Full::new(bytes)));
            *response.extensions_mut() = extensions;
            unsent.push(hold(response).into_body().frame().await.expect("a frame").expect("data"));
        }
        assert!(counts.response_bytes.get() >= 16_000, "only the frames are left, and they count");
        let send = async {
            while counts.limit_of("responses") == 0 {
                tokio::task::yield_now().await;
            }
            unsent.clear();
        };
        tokio::join!(respond(&budget, 5, 10), send).0.expect("memory became free");
    }
}
