//! Limits the threads that the requests of one tenant occupy, and keeps large requests off the runtime's workers.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::task::ready;
use std::thread::available_parallelism;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use revoq_credentials::TenantName;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::block_in_place;

use crate::blocking::THREADS;

/// A larger request can take milliseconds to parse.
const SMALL_REQUEST_BYTES: usize = 64 * 1024;

/// The threads of all tenants. Each has one per CPU for every kind of work.
pub struct RequestThreads {
    per_kind: usize,
    in_use: Mutex<BTreeMap<(TenantName, WorkKind), Arc<Semaphore>>>,
}

/// Reads have their own threads, so that a tenant's searches cannot delay its revocations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WorkKind {
    Read,
    Change,
    Parse,
}

/// The properties of a request that decide where it runs.
#[derive(Clone, Copy)]
pub struct RequestClass<'a> {
    /// `None` for a cluster administrator, whose threads are not limited.
    pub tenant: Option<&'a TenantName>,
    pub is_read: bool,
    pub bytes: usize,
}

/// The threads of one request.
pub struct ThreadBudget {
    blocking: Arc<Semaphore>,
    /// Set for a large request.
    parsing: Option<Arc<Semaphore>>,
}

impl Default for RequestThreads {
    fn default() -> RequestThreads {
        let per_kind = available_parallelism().map_or(1, NonZeroUsize::get).max(2);
        RequestThreads { per_kind, in_use: Mutex::default() }
    }
}

impl RequestThreads {
    pub fn budget(&self, class: RequestClass<'_>) -> ThreadBudget {
        let kind = if class.is_read { WorkKind::Read } else { WorkKind::Change };
        let can_leave_runtime = || Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
        let is_large = class.bytes > SMALL_REQUEST_BYTES && can_leave_runtime();
        ThreadBudget {
            blocking: self.of(class.tenant, kind),
            parsing: is_large.then(|| self.of(class.tenant, WorkKind::Parse)),
        }
    }

    fn of(&self, tenant: Option<&TenantName>, kind: WorkKind) -> Arc<Semaphore> {
        let Some(tenant) = tenant else { return Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)) };
        let mut in_use = self.in_use.lock();
        in_use.retain(|_, threads| Arc::strong_count(threads) > 1);
        let threads = in_use.entry((tenant.clone(), kind));
        Arc::clone(threads.or_insert_with(|| Arc::new(Semaphore::new(self.per_kind))))
    }
}

impl ThreadBudget {
    /// Runs a request. It holds no thread while it waits.
    pub async fn run<T>(self, mut request: BoxFuture<'_, T>) -> T {
        let Some(parsing) = self.parsing else { return THREADS.scope(self.blocking, request).await };
        let mut turn = pin!(parsing.acquire());
        let off_runtime = poll_fn(|context| {
            let _permit = ready!(turn.as_mut().poll(context));
            turn.set(parsing.acquire());
            block_in_place(|| request.as_mut().poll(context))
        });
        THREADS.scope(self.blocking, off_runtime).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::blocking::run_blocking;

    fn budget(threads: &RequestThreads, tenant: &str, is_read: bool, bytes: usize) -> ThreadBudget {
        threads.budget(RequestClass { tenant: tenant.parse().ok().as_ref(), is_read, bytes })
    }

    #[tokio::test]
    async fn long_reads_of_a_tenant_delay_neither_its_changes_nor_other_tenants() {
        let threads = RequestThreads::default();
        let (started, mut starts) = unbounded_channel();
        let mut releases = Vec::new();
        for _ in 0..10 * threads.per_kind {
            let (release, released) = mpsc::channel::<()>();
            let started = started.clone();
            let read = run_blocking(move || Ok((started.send(()), released.recv())));
            tokio::spawn(budget(&threads, "busy", true, 0).run(read.boxed()));
            releases.push(release);
        }
        for _ in 0..threads.per_kind {
            starts.recv().await;
        }
        for (tenant, is_read) in [("busy", false), ("quiet", true), ("", true)] {
            let request = run_blocking(|| Ok(())).boxed();
            budget(&threads, tenant, is_read, 0).run(request).await.expect("it runs");
        }
        assert!(starts.is_empty(), "the other reads wait");
        drop(releases);
        starts.recv().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_large_request_does_not_occupy_a_worker() {
        let (release, released) = mpsc::channel();
        let parse = async move {
            tokio::spawn(async move { release.send(()) });
            released.recv()
        };
        let budget = budget(&RequestThreads::default(), "busy", false, SMALL_REQUEST_BYTES + 1);
        assert_eq!(tokio::spawn(budget.run(parse.boxed())).await.expect("it does not panic"), Ok(()));
    }
}
