//! Child processes of this binary, so that memory and CPU time can be measured separately.
//!
//! Parent and child exchange lines of JSON.

use std::process::Stdio;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, Stdin};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// A child process of this binary, killed on drop.
pub(crate) struct WorkerProcess {
    child: Child,
    id: u32,
    input: Option<ChildStdin>,
    output: Lines<BufReader<ChildStdout>>,
}

impl WorkerProcess {
    /// Starts this binary with a subcommand.
    pub(crate) fn start(subcommand: &str) -> Result<WorkerProcess> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg(subcommand)
            // A backtrace would cost more than the failed connect that it describes.
            .env("RUST_LIB_BACKTRACE", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {subcommand}"))?;
        let id = child.id().context("the child process has already exited")?;
        let input = child.stdin.take();
        let output = BufReader::new(child.stdout.take().context("stdout is not piped")?).lines();
        Ok(WorkerProcess { child, id, input, output })
    }

    /// Returns the process ID.
    pub(crate) fn id(&self) -> u32 {
        self.id
    }

    /// Sends one message.
    pub(crate) async fn send(&mut self, message: &impl Serialize) -> Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.input.as_mut().context("the child's standard input is closed")?.write_all(&line).await?;
        Ok(())
    }

    /// Receives the next message. Returns `None` once the process has exited.
    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        self.output.next_line().await?.as_deref().map(decode).transpose()
    }

    /// Sends a request and waits for the response.
    pub(crate) async fn request<T: DeserializeOwned>(&mut self, message: &impl Serialize) -> Result<T> {
        self.send(message).await?;
        self.receive().await?.context("the child process exited without responding")
    }

    /// Closes the child's standard input to signal that no more messages follow.
    pub(crate) fn close_input(&mut self) {
        self.input = None;
    }

    /// Waits for the process to exit.
    pub(crate) async fn wait(&mut self) -> Result<()> {
        self.child.wait().await?;
        Ok(())
    }

    /// Kills the process and waits for it to exit.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        self.child.kill().await?;
        Ok(())
    }

    /// Suspends the process with `SIGSTOP`, so that it reads nothing until it is resumed.
    pub(crate) fn pause(&self) -> Result<()> {
        signal(self.id, Signal::STOP)
    }

    /// Resumes the process with `SIGCONT`.
    pub(crate) fn resume(&self) -> Result<()> {
        signal(self.id, Signal::CONT)
    }
}

pub(crate) fn signal(process: u32, signal: Signal) -> Result<()> {
    let id = i32::try_from(process).ok().and_then(Pid::from_raw).context("invalid process ID")?;
    Ok(kill_process(id, signal)?)
}

/// Shuts a server down gracefully.
pub(crate) async fn terminate(server: &mut Child) -> Result<()> {
    signal(server.id().context("the server has already exited")?, Signal::TERM)?;
    server.wait().await?;
    Ok(())
}

/// The child's reader for messages from its parent, one per line.
pub(crate) struct ParentRequestReader(Lines<BufReader<Stdin>>);

impl ParentRequestReader {
    pub(crate) fn new() -> ParentRequestReader {
        ParentRequestReader(BufReader::new(tokio::io::stdin()).lines())
    }

    /// Receives the next message. Returns `None` once standard input is closed.
    pub(crate) async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        self.0.next_line().await?.as_deref().map(decode).transpose()
    }
}

/// Sends a response to the parent.
pub(crate) async fn respond(message: &impl Serialize) -> Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    let mut out = tokio::io::stdout();
    out.write_all(&line).await?;
    out.flush().await?;
    Ok(())
}

fn decode<T: DeserializeOwned>(line: &str) -> Result<T> {
    serde_json::from_str(line).with_context(|| format!("reading {line:?}"))
}
