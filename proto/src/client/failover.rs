//! Failover from a preferred replica to the next one.
use std::error::Error as _;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};

use super::{MESSAGE_LOG_FRAME_SIZE, Options, ReplicaDialer, Tls};
use crate::{Error, net};

/// The initial pause between rounds over all replicas. An election lasts a few such pauses.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(50);
const ROUND_PAUSE_MAX: Duration = Duration::from_millis(500);
/// A name that takes longer to look up is not skipped.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);

/// Lazily connected channels to the replicas of one cluster. Clones are cheap and share the preferred
/// replica.
///
/// Make unary calls with [`ControlChannel::call`]. For a stream, use [`ControlChannel::current`]; if the
/// stream breaks, call [`ControlChannel::failed`] before reconnecting.
#[derive(Clone)]
pub struct ControlChannel {
    replicas: Arc<[Arc<ReplicaChannel>]>,
    preferred: Arc<AtomicUsize>,
}

struct ReplicaChannel {
    address: String,
    /// Shared with the channels that were derived from this one.
    dialer: Arc<Mutex<Arc<ReplicaDialer>>>,
    frame_size: Option<u32>,
    /// Runs the connections, whichever task uses the channel first.
    runtime: Handle,
    /// The channel, and the dialer that created it.
    open: Mutex<Option<(Arc<ReplicaDialer>, Channel)>>,
    /// Set when the first lookup of the address has ended.
    is_looked_up: AtomicBool,
}

impl ReplicaChannel {
    fn new(
        address: &str,
        dialer: Arc<Mutex<Arc<ReplicaDialer>>>,
        frame_size: Option<u32>,
    ) -> Arc<ReplicaChannel> {
        let (address, runtime) = (address.to_owned(), Handle::current());
        let (open, is_looked_up) = Default::default();
        Arc::new(ReplicaChannel { address, dialer, frame_size, runtime, open, is_looked_up })
    }

    fn channel(&self) -> Channel {
        let mut open = lock(&self.open);
        let dialer = Arc::clone(&lock(&self.dialer));
        open.take_if(|(origin, _)| !Arc::ptr_eq(origin, &dialer));
        let (_, channel) = open.get_or_insert_with(|| {
            let _runtime = self.runtime.enter();
            let sized =
                ReplicaDialer::clone(&dialer).with(|endpoint| endpoint.max_frame_size(self.frame_size));
            (dialer, sized.connect_lazy())
        });
        channel.clone()
    }

    /// Waits for the first lookup, which must not count against the time that the replica has to respond.
    async fn wait_for_lookup(&self) {
        if !self.is_looked_up.load(Ordering::Relaxed) {
            // If the lookup fails, so does the connection, which reports the error.
            _ = Box::pin(net::lookup_node(&self.address)).await;
            self.is_looked_up.store(true, Ordering::Relaxed);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The retry policy of [`ControlChannel::call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Persistence {
    /// Whether the request is idempotent, so that it can be retried even if its outcome is unknown.
    pub repeatable: bool,
    /// How long to keep starting new rounds over all replicas. Zero means a single round.
    pub patience: Duration,
    /// How long to wait for one replica's response, or zero for no limit. On timeout, a repeatable request
    /// moves to the next replica, and any other request fails with `DEADLINE_EXCEEDED`.
    pub answer_timeout: Duration,
}

impl Persistence {
    /// The policy for reads: one round, failing over on any transient error.
    pub const READ: Persistence =
        Persistence { repeatable: true, patience: Duration::ZERO, answer_timeout: Duration::ZERO };
    /// The policy for changes: one round, failing over only if the request certainly had no effect.
    pub const CHANGE: Persistence = Persistence { repeatable: false, ..Persistence::READ };

    /// Keeps starting new rounds until `patience` has elapsed.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Persistence {
        Persistence { patience, ..self }
    }

    /// Limits the wait for each replica's response.
    #[must_use]
    pub fn with_answer_timeout(self, answer_timeout: Duration) -> Persistence {
        Persistence { answer_timeout, ..self }
    }

    fn should_fail_over(self, status: &Status) -> bool {
        is_unsent(status) || (self.repeatable && is_transient(status))
    }

    async fn limit<T>(self, answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        if self.answer_timeout.is_zero() {
            return answer.await;
        }
        timeout(self.answer_timeout, answer).await.unwrap_or_else(|_| {
            Err(Status::deadline_exceeded(format!("no response within {:?}", self.answer_timeout)))
        })
    }
}

/// Returns whether the request certainly had no effect: either no connection was established, or the replica
/// itself responded with `UNAVAILABLE`.
#[must_use]
pub fn is_unsent(status: &Status) -> bool {
    status.code() == Code::Unavailable && (status.source().is_none() || has_connect_error(status))
}

/// A status that has a source was created locally, from a broken connection.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) || status.source().is_some()
}

fn has_connect_error(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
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
                let dialer = Arc::new(ReplicaDialer::new(address, tls, options)?);
                net::prefetch_node(address);
                Ok(ReplicaChannel::new(address, Arc::new(Mutex::new(dialer)), None))
            })
            .collect::<Result<Arc<[_]>, Error>>()?;
        if replicas.is_empty() {
            return Err(Error::NoEndpoint);
        }
        Ok(ControlChannel { replicas, preferred: Arc::default() })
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
        let replicas =
            self.replicas.iter().map(|r| ReplicaChannel::new(&r.address, r.dialer.clone(), frame_size));
        ControlChannel { replicas: replicas.collect(), preferred: Arc::default() }
    }

    /// Makes later calls use new connections with this configuration, also in clones and derived channels.
    /// Calls and streams in progress continue.
    ///
    /// # Errors
    /// The errors of [`endpoint`](super::endpoint).
    pub fn reconfigure(&self, tls: &Tls, options: Options) -> Result<(), Error> {
        for replica in &*self.replicas {
            *lock(&replica.dialer) = Arc::new(ReplicaDialer::new(&replica.address, tls, options)?);
        }
        Ok(())
    }

    /// Reorders the replicas according to `seed`, such as a node ID.
    ///
    /// Clients with consecutive seeds spread evenly over the replicas. When a replica fails, its clients
    /// spread over all the other replicas instead of all moving to the same replica.
    #[must_use]
    pub fn in_order_of(self, seed: u64) -> ControlChannel {
        let order = permutation(self.replicas.len(), seed);
        let replicas = order.into_iter().map(|index| self.replicas[index].clone()).collect();
        ControlChannel { replicas, preferred: Arc::default() }
    }

    /// Returns the addresses in the order in which they are tried.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.replicas.iter().map(|r| r.address.as_str())
    }

    /// Returns the address and channel of the preferred replica.
    #[must_use]
    pub fn current(&self) -> (&str, Channel) {
        let replica = &self.replicas[self.preferred.load(Ordering::Relaxed)];
        (&replica.address, replica.channel())
    }

    /// Makes the replica after `address` the preferred one, unless another caller has already failed over.
    pub fn failed(&self, address: &str) {
        let Some(index) = self.replicas.iter().position(|r| r.address == address) else { return };
        let next = (index + 1) % self.replicas.len();
        // If the exchange fails, another caller has already failed over.
        let _ = self.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Fails over past replicas whose names do not resolve, so that a list may name replicas that do not exist yet.
    pub async fn skip_missing(&self) {
        for _ in 0..self.replicas.len() {
            let (address, _) = self.current();
            if !matches!(timeout(LOOKUP_TIMEOUT, net::lookup_node(address)).await, Ok(Err(_))) {
                return;
            }
            self.failed(address);
        }
    }

    /// Calls the preferred replica, and fails over to the others as `persistence` allows.
    ///
    /// # Errors
    /// The error that a replica responded with; `UNAVAILABLE`, listing each address, if none responded; or
    /// `UNKNOWN` if the connection broke after a non-repeatable request was sent.
    pub async fn call<T, F, R>(&self, persistence: Persistence, mut request: F) -> Result<T, Status>
    where
        F: FnMut(Channel) -> R,
        R: Future<Output = Result<T, Status>>,
    {
        let mut attempts = Attempts::new(self, persistence);
        loop {
            let replica = &self.replicas[self.preferred.load(Ordering::Relaxed)];
            replica.wait_for_lookup().await;
            let status = match persistence.limit(request(replica.channel())).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            attempts.failed(&replica.address, status).await?;
        }
    }
}

/// The failed attempts of one call. This is separate from [`ControlChannel::call`], which is compiled for each caller.
struct Attempts<'a> {
    channel: &'a ControlChannel,
    persistence: Persistence,
    deadline: Instant,
    pause: Duration,
    /// The failures of the current round.
    failures: Vec<(&'a str, Status)>,
}

impl<'a> Attempts<'a> {
    fn new(channel: &'a ControlChannel, persistence: Persistence) -> Attempts<'a> {
        let deadline = Instant::now() + persistence.patience;
        Attempts { channel, persistence, deadline, pause: ROUND_PAUSE_MIN, failures: Vec::new() }
    }

    /// Waits until the next attempt is due, or returns the error that ends the call.
    async fn failed(&mut self, address: &'a str, status: Status) -> Result<(), Status> {
        if !self.persistence.should_fail_over(&status) {
            if status.source().is_none() {
                return Err(status);
            }
            self.channel.failed(address);
            return Err(outcome_unknown(address, &status));
        }
        self.channel.failed(address);
        self.failures.push((address, status));
        if self.failures.len() == self.channel.replicas.len() {
            if Instant::now() + self.pause >= self.deadline {
                return Err(all_unavailable(&self.failures));
            }
            sleep(self.pause).await;
            self.pause = (self.pause * 2).min(ROUND_PAUSE_MAX);
            self.failures.clear();
        }
        Ok(())
    }
}

/// Builds the status for a connection that broke during a request. The transport's own code would mislead: it
/// reports an unresponsive peer as `UNAVAILABLE`, but callers take that code to be a replica's statement that
/// nothing was changed.
fn outcome_unknown(address: &str, status: &Status) -> Status {
    let reason = root_cause(status);
    Status::unknown(format!("{address}: {reason}; the change may have happened: read before you try again"))
}

/// Combines the failures of all replicas into one status. Nothing was changed, because a request that may
/// have had an effect is not retried and its status is returned directly.
fn all_unavailable(failures: &[(&str, Status)]) -> Status {
    let each: Vec<String> =
        failures.iter().map(|(address, status)| format!("{address}: {}", root_cause(status))).collect();
    let each = each.join("; ");
    Status::unavailable(if failures.len() == 1 { each } else { format!("no replica answered: {each}") })
}

/// Returns the root cause, since "Connection refused" is more useful than "transport error".
fn root_cause(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = status.source();
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}

/// Returns the permutation of `0..count` with index `number` (modulo `count!`) in the factorial number
/// system. Any `count!` consecutive numbers yield each permutation once.
fn permutation(count: usize, number: u64) -> Vec<usize> {
    let mut left: Vec<usize> = (0..count).collect();
    let mut number = number;
    let mut order = Vec::with_capacity(count);
    while !left.is_empty() {
        let choices = left.len() as u64;
        let choice = usize::try_from(number % choices).expect("below the number of replicas");
        number /= choices;
        order.push(left.remove(choice));
    }
    order
}

impl std::fmt::Debug for ControlChannel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.addresses()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_replicas_clients_spread_over_all_others() {
        for count in [1, 3, 5] {
            let orders: Vec<_> = (1_000..1_600).map(|node| permutation(count, node)).collect();
            for first in 0..count {
                let here: Vec<_> = orders.iter().filter(|order| order[0] == first).collect();
                assert_eq!(here.len(), 600 / count, "{count} replicas: at {first}");
                for second in (0..count).filter(|second| *second != first) {
                    let next = here.iter().filter(|order| order[1] == second).count();
                    assert_eq!(next, here.len() / (count - 1), "{count} replicas: from {first} to {second}");
                }
            }
            for order in &orders {
                let mut sorted = order.clone();
                sorted.sort_unstable();
                assert_eq!(sorted, (0..count).collect::<Vec<_>>(), "each replica once");
            }
        }
        assert_eq!(permutation(3, u64::MAX).len(), 3);
    }
}
