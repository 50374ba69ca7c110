//! A Revoq process on a host, which a test can start, kill, pause, resume and restart.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use async_recursion::async_recursion as boxed;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::sync::Mutex;

use crate::hosts::{TestClusterHost, TestHosts};
use crate::wait::until;

/// Time limit for an uncatchable signal to take effect.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of log lines printed on drop. They are visible only if the test fails.
const LINES_SHOWN: usize = 60;

/// A binary with its arguments. Dropping it kills the process and prints the tail of its log.
pub struct NodeProcess {
    host: TestClusterHost,
    binary: Mutex<PathBuf>,
    arguments: Vec<OsString>,
    environment: Vec<(String, String)>,
    log: PathBuf,
    running: Mutex<Option<Child>>,
}

impl NodeProcess {
    /// Creates a daemon without starting it. Every run appends to `log`.
    pub(crate) fn new(host: TestClusterHost, binary: PathBuf, log: PathBuf) -> NodeProcess {
        let arguments = Vec::new();
        let environment = Vec::new();
        let binary = Mutex::new(binary);
        NodeProcess { host, binary, arguments, environment, log, running: Mutex::default() }
    }

    /// Adds `--name value` to every start.
    pub(crate) fn add_flag(&mut self, name: &str, value: impl Into<OsString>) {
        self.arguments.extend([name.into(), value.into()]);
    }

    /// Adds an environment variable to every start.
    pub(crate) fn add_variable(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Starts the process. The environment variables in `more` apply to this run only.
    pub(crate) async fn start(&self, hosts: &TestHosts, extra_environment: &[(&str, &str)]) -> Result<()> {
        let mut running = self.running.lock().await;
        ensure!(running.is_none(), "{} is already running", self.host);
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = hosts.command(self.host, &*self.binary.lock().await);
        command
            .args(&self.arguments)
            .envs(self.environment.iter().cloned())
            .envs(extra_environment.iter().copied());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        let child = command.spawn().with_context(|| format!("starting {}", self.host))?;
        hosts.started(self.host, child.id().context("the process exited immediately")?);
        *running = Some(child);
        Ok(())
    }

    /// Replaces the binary for subsequent starts.
    #[boxed]
    pub async fn replace_binary(&self, binary: PathBuf) {
        *self.binary.lock().await = binary;
    }

    /// Whether the process was started and has not exited.
    #[boxed]
    pub async fn is_running(&self) -> Result<bool> {
        match &mut *self.running.lock().await {
            Some(child) => Ok(child.try_wait()?.is_none()),
            None => Ok(false),
        }
    }

    /// The resident memory in KiB.
    #[boxed]
    pub async fn resident_kib(&self) -> Result<u64> {
        status_field(&self.proc_directory().await?, "VmRSS").with_context(|| self.host.to_string())
    }

    /// The peak resident memory in KiB.
    #[boxed]
    pub async fn resident_peak_kib(&self) -> Result<u64> {
        status_field(&self.proc_directory().await?, "VmHWM").with_context(|| self.host.to_string())
    }

    /// The number of voluntary context switches, summed over all threads.
    #[boxed]
    pub async fn context_switches(&self) -> Result<u64> {
        let mut context_switches = 0;
        for thread in std::fs::read_dir(self.proc_directory().await?.join("task"))? {
            context_switches += status_field(&thread?.path(), "voluntary_ctxt_switches")
                .with_context(|| self.host.to_string())?;
        }
        Ok(context_switches)
    }

    /// The CPU time used so far, summed over all threads.
    #[boxed]
    pub async fn cpu_time(&self) -> Result<Duration> {
        let mut nanoseconds = 0;
        for thread in std::fs::read_dir(self.proc_directory().await?.join("task"))? {
            let figures = std::fs::read_to_string(thread?.path().join("schedstat"))?;
            let on_processor = figures.split_whitespace().next().context("schedstat is empty")?;
            nanoseconds += on_processor.parse::<u64>()?;
        }
        Ok(Duration::from_nanos(nanoseconds))
    }

    /// The ID of the running process.
    #[boxed]
    pub async fn id(&self) -> Result<u32> {
        self.running.lock().await.as_ref().and_then(Child::id).with_context(|| self.not_running())
    }

    async fn proc_directory(&self) -> Result<PathBuf> {
        Ok(PathBuf::from(format!("/proc/{}", self.id().await?)))
    }

    /// Sends SIGKILL and waits for the process to exit.
    #[boxed]
    pub async fn kill(&self) -> Result<()> {
        let mut child = self.running.lock().await.take().with_context(|| self.not_running())?;
        child.kill().await.with_context(|| format!("killing {}", self.host))
    }

    /// Sends SIGTERM and returns the exit status.
    #[boxed]
    pub async fn terminate(&self, limit: Duration) -> Result<ExitStatus> {
        self.signal(Signal::TERM).await?;
        self.wait_for_exit(limit).await
    }

    /// Sends SIGHUP.
    #[boxed]
    pub async fn hang_up(&self) -> Result<()> {
        self.signal(Signal::HUP).await.map(|_| ())
    }

    /// Sends SIGSTOP and waits until all threads have stopped.
    #[boxed]
    pub async fn pause(&self) -> Result<()> {
        let pid = self.signal(Signal::STOP).await?;
        let what = format!("{} stops", self.host);
        until(&what, SIGNAL_TIMEOUT, || async { Ok(threads_are_stopped(pid)?.then_some(())) }).await
    }

    /// Sends SIGCONT.
    #[boxed]
    pub async fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT).await.map(|_| ())
    }

    async fn signal(&self, signal: Signal) -> Result<Pid> {
        let running = self.running.lock().await;
        let child = running.as_ref().with_context(|| self.not_running())?;
        // The PID cannot be reused until the child is reaped.
        let pid = child.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        let pid = pid.with_context(|| self.not_running())?;
        kill_process(pid, signal).with_context(|| format!("{signal:?} to {}", self.host))?;
        Ok(pid)
    }

    /// Waits for the process to exit, and returns the exit status.
    #[boxed]
    pub async fn wait_for_exit(&self, limit: Duration) -> Result<ExitStatus> {
        let what = format!("{} exits", self.host);
        let status = until(&what, limit, || async {
            match &mut *self.running.lock().await {
                Some(child) => Ok(child.try_wait()?),
                None => bail!(self.not_running()),
            }
        })
        .await?;
        self.running.lock().await.take();
        Ok(status)
    }

    /// Returns the log of all runs.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The length of the log in bytes, for [`Self::log_since`].
    pub fn log_length(&self) -> usize {
        self.log().len()
    }

    /// Returns the log after the first `length` bytes.
    pub fn log_since(&self, length: usize) -> String {
        self.log().split_off(length)
    }

    fn not_running(&self) -> String {
        format!("{} is not running", self.host)
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let shown = &lines[lines.len().saturating_sub(LINES_SHOWN)..];
        eprintln!("--- {}: the last {} of {} lines", self.host, shown.len(), lines.len());
        shown.iter().for_each(|line| eprintln!("{line}"));
        // A directory or namespace can be removed only after the process has released it.
        if let Some(child) = self.running.get_mut()
            && child.start_kill().is_ok()
        {
            let end = std::time::Instant::now() + SIGNAL_TIMEOUT;
            while matches!(child.try_wait(), Ok(None)) && std::time::Instant::now() < end {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}

/// Checks all threads, because SIGSTOP takes effect only when each thread next returns from the kernel.
fn threads_are_stopped(pid: Pid) -> Result<bool> {
    let tasks = Path::new("/proc").join(pid.as_raw_nonzero().to_string()).join("task");
    for task in std::fs::read_dir(tasks)? {
        let stat = std::fs::read_to_string(task?.path().join("stat")).unwrap_or_default();
        // The state follows the name, which is in parentheses and may contain any character.
        let state = stat.rsplit(')').next().and_then(|rest| rest.trim_start().chars().next());
        if state.is_some_and(|state| state != 'T') {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Describes an exit status.
pub fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "neither exit code nor signal".to_owned(),
    }
}

/// Reads a number from the `status` file in the `/proc` directory of a process or thread.
fn status_field(directory: &Path, name: &str) -> Result<u64> {
    let status = std::fs::read_to_string(directory.join("status"))?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("no {name} in {}", directory.display()))
}
