//! In-process replicas. Each has its own runtime, store and loopback port, so that it can be killed
//! independently.
pub(crate) mod links;
pub(crate) mod script;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use revoq_consensus::{
    Applied, Budget, Config, Dial, Error, Group, Machine, Proposed, Store, service, tune_endpoint,
};
use revoq_rows::{ReadError, Reader, Write};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const WORKER_NAME: &str = "replica";

/// A key-value machine. Commands have the form `key=value`, and the response is the previous value. A key
/// without a value is deleted. A command can also be a [`script::Script`].
#[derive(Default)]
pub(crate) struct KvMachine {
    pub(crate) published: Mutex<Vec<(u64, Vec<u8>)>>,
    /// The applied index of each call of `publish`.
    pub(crate) published_at: Mutex<Vec<u64>>,
    pub(crate) restored: Mutex<Vec<u64>>,
    pub(crate) applied: AtomicUsize,
    pub(crate) prefetched: AtomicUsize,
    /// When set, the machine writes different values from the other replicas.
    pub(crate) wrong: AtomicBool,
    /// While set, `apply` does not return.
    pub(crate) paused: AtomicBool,
    /// While set, `apply` blocks its thread without telling the runtime, like a long computation.
    pub(crate) busy: AtomicBool,
    /// The number of commands that were applied outside the replica's runtime.
    pub(crate) handed_off: AtomicUsize,
}

impl Machine for KvMachine {
    type Event = Vec<u8>;

    fn apply(&self, reader: &dyn Reader, _: u64, command: &Bytes) -> Result<Applied<Vec<u8>>, ReadError> {
        self.applied.fetch_add(1, Ordering::Relaxed);
        while self.paused.load(Ordering::Relaxed) {
            tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(10)));
        }
        let end = Instant::now() + 2 * TIMEOUT;
        while self.busy.load(Ordering::Relaxed) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(10));
        }
        let is_inline = std::thread::current().name() == Some(WORKER_NAME);
        self.handed_off.fetch_add(usize::from(!is_inline), Ordering::Relaxed);
        if let Some(script) = script::Script::decode(command) {
            let response = script.read(reader)?;
            return Ok(Applied {
                writes: script.writes(),
                change: None,
                event: Some(response.clone()),
                response,
            });
        }
        let at = command.iter().position(|byte| *byte == b'=').unwrap_or(command.len());
        let key = command[..at].to_vec();
        let mut value = command[at..].to_vec();
        if self.wrong.load(Ordering::Relaxed) {
            value.push(b'?');
        }
        let response = reader.get(&key)?.unwrap_or_default();
        let all = reader.scan(b"", b"\xff", 3)?;
        let count = Write::Put(b"~seen".to_vec(), vec![u8::try_from(all.len()).unwrap_or(0)]);
        let write = if value.is_empty() { Write::Delete(key) } else { Write::Put(key, value) };
        Ok(Applied {
            writes: vec![write, count],
            change: Some(command.to_vec()),
            response,
            event: Some(command.to_vec()),
        })
    }

    fn prefetch(&self, command: &Bytes, fetch: &mut revoq_rows::FetchRows<'_>) {
        if let Some(script) = script::Script::decode(command) {
            fetch(script.gets, &mut |_, _| _ = self.prefetched.fetch_add(1, Ordering::Relaxed));
        }
    }

    /// Selects about half of the keys, so that the tests cover both kinds.
    fn is_worth_caching(&self, key: &[u8]) -> bool {
        key.last().is_some_and(|byte| byte.is_multiple_of(2))
    }

    fn publish(&self, applied: u64, events: Vec<(u64, Vec<u8>)>) {
        assert!(events.iter().all(|(index, _)| *index <= applied), "only applied events are published");
        lock(&self.published).extend(events);
        lock(&self.published_at).push(applied);
    }

    fn restored(&self, applied: u64, _: &dyn Reader) -> Result<(), ReadError> {
        lock(&self.restored).push(applied);
        Ok(())
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

pub(crate) struct PlaintextDialer;

impl Dial for PlaintextDialer {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|e| Error::Address { address: address.to_owned(), reason: e.to_string() })?;
        Ok(tune_endpoint(endpoint).connect_lazy())
    }
}

/// Returns a configuration with short timeouts.
pub(crate) fn config(node: u64) -> Config {
    Config {
        heartbeat: Duration::from_millis(60),
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(800),
        compare: Duration::from_millis(100),
        ..Config::new(node, 7)
    }
}

/// No timeout of this configuration ends within a test, so none can hide a wait for a silent replica.
pub(crate) fn without_timeouts(node: u64) -> Config {
    Config { heartbeat: 10 * TIMEOUT, election_min: 20 * TIMEOUT, election_max: 30 * TIMEOUT, ..config(node) }
}

/// A simulated process. Dropping it aborts all its tasks.
struct SimulatedProcess(Option<Runtime>);

impl SimulatedProcess {
    fn start(workers: usize) -> Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(workers).thread_name(WORKER_NAME).enable_all().build()?;
        Ok(Self(Some(runtime)))
    }

    fn spawn<F>(&self, work: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.0.as_ref().expect("the runtime exists until drop").spawn(work)
    }
}

impl Drop for SimulatedProcess {
    fn drop(&mut self) {
        // Shut the runtime down on another thread, because blocking on it from an async context is not
        // allowed.
        let runtime = self.0.take();
        let ending = std::thread::spawn(move || runtime.map(|runtime| runtime.shutdown_timeout(TIMEOUT)));
        assert!(ending.join().is_ok(), "the runtime shuts down");
    }
}

/// A running replica.
pub(crate) struct TestReplica {
    /// Declared first, so that its tasks have stopped before the other fields are dropped.
    process: SimulatedProcess,
    pub(crate) node: u64,
    pub(crate) address: String,
    pub(crate) group: Group,
    pub(crate) machine: Arc<KvMachine>,
    pub(crate) config: Config,
    dir: PathBuf,
    store: Store,
}

impl TestReplica {
    /// Starts a replica from `dir`, listening on `address` or on an ephemeral port.
    pub(crate) async fn start(config: Config, dir: &Path, address: Option<&str>) -> Result<Self> {
        Self::start_with(config, dir, address, Budget::default()).await
    }

    pub(crate) async fn start_with(
        config: Config,
        dir: &Path,
        address: Option<&str>,
        budget: Budget,
    ) -> Result<Self> {
        Self::start_in(SimulatedProcess::start(2)?, config, dir, address, budget, Arc::new(PlaintextDialer))
            .await
    }

    /// Starts a replica whose runtime has one thread, like the message log on two cores.
    pub(crate) async fn start_on_one_thread(config: Config, dir: &Path) -> Result<Self> {
        Self::start_in(
            SimulatedProcess::start(1)?,
            config,
            dir,
            None,
            Budget::default(),
            Arc::new(PlaintextDialer),
        )
        .await
    }

    async fn start_in(
        process: SimulatedProcess,
        config: Config,
        dir: &Path,
        address: Option<&str>,
        budget: Budget,
        dial: Arc<dyn Dial>,
    ) -> Result<Self> {
        let listener = listen(address).await?;
        let address = listener.local_addr()?.to_string();
        let listener = listener.into_std()?;
        let store = Store::open_with(dir, budget)?;
        let machine = Arc::new(KvMachine::default());
        let starting = {
            let config = config.clone();
            let store = store.clone();
            let machine = Arc::clone(&machine);
            process.spawn(async move {
                let group = Group::start(config, &store, machine, dial).await?;
                let incoming = TcpIncoming::from(TcpListener::from_std(listener)?).with_nodelay(Some(true));
                tokio::spawn(
                    Server::builder().add_service(service([group.clone()])).serve_with_incoming(incoming),
                );
                anyhow::Ok(group)
            })
        };
        let group = starting.await??;
        Ok(Self { node: config.node, address, group, machine, config, dir: dir.to_owned(), store, process })
    }

    /// Joins the group of `earlier`, or bootstraps a group if there is no earlier replica.
    async fn join(&self, earlier: &[TestReplica]) -> Result<(), Error> {
        let address = self.address.clone();
        match earlier.first() {
            Some(first) => first.add_replica(self.node, &address).await,
            None => self.run(|group| async move { group.bootstrap(&address).await }).await,
        }
    }

    /// Runs `work` on the replica's runtime.
    pub(crate) async fn run<T, F>(&self, work: impl FnOnce(Group) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.process.spawn(work(self.group.clone())).await.expect("the task does not panic")
    }

    pub(crate) async fn propose(&self, command: &str) -> Result<Proposed, Error> {
        let command = command.as_bytes().to_vec();
        self.run(|group| async move { group.propose(command).await }).await
    }

    pub(crate) async fn add_replica(&self, node: u64, address: &str) -> Result<(), Error> {
        let address = address.to_owned();
        self.run(|group| async move { group.add_replica(node, &address).await }).await
    }

    pub(crate) async fn remove_replica(&self, node: u64) -> Result<(), Error> {
        self.run(|group| async move { group.remove_replica(node).await }).await
    }

    /// Proposes a command in the background.
    pub(crate) fn propose_later(&self, command: String) -> tokio::task::JoinHandle<Result<Proposed, Error>> {
        let group = self.group.clone();
        self.process.spawn(async move { group.propose(command.into_bytes()).await })
    }

    pub(crate) fn value(&self, key: &str) -> Result<Option<String>> {
        let row = self.group.reader()?.get(key.as_bytes())?;
        Ok(row.map(|row| String::from_utf8_lossy(&row).into_owned()))
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.group.leadership().borrow().is_leader
    }

    /// Simulates a crash: there is no leadership transfer, and no pending work is finished.
    pub(crate) async fn kill(self) -> StoppedReplica {
        let Self { address, group, config, dir, store, process, .. } = self;
        drop(process);
        drop(group);
        store.close().await;
        StoppedReplica { config, dir, address }
    }

    /// Shuts the replica down gracefully.
    pub(crate) async fn stop(self) -> StoppedReplica {
        self.run(|group| async move { group.shutdown().await }).await;
        self.kill().await
    }
}

/// A stopped replica that can be restarted.
pub(crate) struct StoppedReplica {
    pub(crate) config: Config,
    pub(crate) dir: PathBuf,
    pub(crate) address: String,
}

impl StoppedReplica {
    pub(crate) async fn start(self) -> Result<TestReplica> {
        TestReplica::start(self.config, &self.dir, Some(&self.address)).await
    }
}

pub(crate) async fn kill_all(replicas: Vec<TestReplica>) -> Vec<StoppedReplica> {
    let mut dead = Vec::new();
    for replica in replicas {
        dead.push(replica.kill().await);
    }
    dead
}

async fn listen(address: Option<&str>) -> Result<TcpListener> {
    let Some(address) = address else { return Ok(TcpListener::bind("127.0.0.1:0").await?) };
    // The port becomes free once the stopped replica's tasks have exited.
    eventually("the port is free again", async || Ok(TcpListener::bind(address).await.is_ok())).await?;
    Ok(TcpListener::bind(address).await?)
}

/// Writes `count` incompressible values of `bytes` each, under the keys `row0`, `row1` and so on.
pub(crate) async fn write_rows(leader: &TestReplica, count: u64, bytes: u64) -> Result<()> {
    for n in 0..count {
        let mut command = format!("row{n}=").into_bytes();
        let mut state = n + 1;
        for _ in 0..bytes / 8 {
            state = state.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
            command.extend(state.to_le_bytes());
        }
        leader.run(|group| async move { group.propose(command).await }).await?;
    }
    Ok(())
}

/// Polls until `holds` returns true.
pub(crate) async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let wait = async {
        while !holds().await? {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        anyhow::Ok(())
    };
    match tokio::time::timeout(TIMEOUT, wait).await {
        Ok(done) => done.with_context(|| what.to_owned()),
        Err(_) => bail!("timed out after {TIMEOUT:?} waiting until {what}"),
    }
}

/// Starts a group of `size` replicas in subdirectories of `root`.
pub(crate) async fn cluster(root: &Path, size: u64) -> Result<Vec<TestReplica>> {
    cluster_with(root, size, config).await
}

pub(crate) async fn cluster_with(
    root: &Path,
    size: u64,
    config: impl Fn(u64) -> Config,
) -> Result<Vec<TestReplica>> {
    let mut replicas: Vec<TestReplica> = Vec::new();
    for node in 1..=size {
        let replica = TestReplica::start(config(node), &root.join(node.to_string()), None).await?;
        replica.join(&replicas).await?;
        replicas.push(replica);
    }
    Ok(replicas)
}

/// Waits until all replicas agree on a leader, and returns its position in `replicas`.
pub(crate) async fn leader(replicas: &[TestReplica]) -> Result<usize> {
    let mut found = 0;
    eventually("all replicas agree on a leader", async || {
        let Some(position) = replicas.iter().position(TestReplica::is_leader) else { return Ok(false) };
        found = position;
        let node = Some(replicas[position].node);
        Ok(replicas.iter().all(|r| r.group.leadership().borrow().leader == node))
    })
    .await?;
    Ok(found)
}

/// Retries a proposal until a leader accepts it. Fails if the outcome is unknown.
pub(crate) async fn propose(replica: &TestReplica, command: &str) -> Result<Proposed> {
    let mut response = None;
    eventually("the command is accepted", async || match replica.propose(command).await {
        Ok(proposed) => {
            response = Some(proposed);
            Ok(true)
        }
        Err(Error::NoLeader) => Ok(false),
        Err(error) => Err(error.into()),
    })
    .await?;
    response.context("the command was not accepted")
}

/// Waits until all replicas have applied the whole log, and checks that their digests match.
pub(crate) async fn wait_for_convergence(replicas: &[TestReplica]) -> Result<()> {
    eventually("all replicas have applied the whole log", async || {
        let last = replicas.iter().map(|r| r.group.status().last_log).max();
        Ok(replicas.iter().all(|r| Some(r.group.status().applied) == last))
    })
    .await?;
    let digests: Vec<_> =
        replicas.iter().map(|r| (r.group.status().applied, r.group.status().digest)).collect();
    anyhow::ensure!(digests.windows(2).all(|pair| pair[0] == pair[1]), "digests differ: {digests:?}");
    Ok(())
}
