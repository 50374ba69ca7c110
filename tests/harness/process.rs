//! Runs third-party programs and Revoq's CLI as child processes.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// Time limit after which a program is considered hung, even under heavy load.
const RUN_TIMEOUT: Duration = Duration::from_secs(420);
/// The limit in long runs, whose benchmarks measure for minutes.
const LONG_RUN_TIMEOUT: Duration = Duration::from_secs(1_800);

/// The result of running a program.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The exit code, or -1 if a signal terminated the program.
    pub code: i32,
    /// The standard output.
    pub out: String,
    /// The standard error.
    pub err: String,
}

/// Runs a program to completion.
pub async fn run<A: AsRef<OsStr>>(
    program: impl AsRef<OsStr>,
    arguments: impl IntoIterator<Item = A>,
) -> Result<ProcessOutput> {
    run_with(Command::new(program).args(arguments)).await
}

/// Runs a prepared command to completion, without standard input.
pub async fn run_with(command: &mut Command) -> Result<ProcessOutput> {
    let limit = if crate::is_long() { LONG_RUN_TIMEOUT } else { RUN_TIMEOUT };
    let output = tokio::time::timeout(limit, command.stdin(Stdio::null()).kill_on_drop(true).output())
        .await
        .with_context(|| format!("{command:?} did not exit within {limit:?}"))?
        .with_context(|| format!("{command:?} did not start"))?;
    Ok(ProcessOutput {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// The path of a Revoq binary, which `tests/run` builds along with the tests.
pub fn binary(name: &str) -> Result<PathBuf> {
    let test = std::env::current_exe()?;
    // Cargo does not promise how far below the programs it puts a test.
    let found = test.ancestors().map(|directory| directory.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("{name} is not built: run tests/run, or cargo build --workspace --bins"))
}

/// The path of a file that `tests/run` installs under `target`.
pub fn installed(file: &str) -> Result<PathBuf> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../target").join(file);
    if !path.is_file() {
        bail!("{} is missing: run tests/run", path.display());
    }
    Ok(path)
}

/// The Python interpreter of the virtual environment with the given paho-mqtt version.
pub fn python(paho: &str) -> Result<PathBuf> {
    installed(&format!("python/paho-{paho}/bin/python"))
}

/// The MQTT 5.0 broker tests in the sources of the given paho-mqtt version.
pub fn paho_broker_tests(version: &str) -> Result<PathBuf> {
    installed(&format!("python/paho-mqtt-{version}/tests/test_mqttv5.py"))
}

/// Node.js, with the libraries of `tests/clients/package-lock.json`.
pub fn node() -> Result<Command> {
    let mut command = Command::new(installed("node/node")?);
    command.env("NODE_PATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../target/node/node_modules"));
    command.env("NODE_COMPILE_CACHE", concat!(env!("CARGO_MANIFEST_DIR"), "/../target/node/compile-cache"));
    Ok(command)
}

/// A running program whose output is read line by line. It is killed on drop.
pub struct OutputFollower {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    lines_read: Vec<String>,
}

impl OutputFollower {
    /// Starts the program. Only standard output is read, so the command must redirect standard error if
    /// needed.
    pub fn start(command: &mut Command) -> Result<OutputFollower> {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("{command:?} did not start"))?;
        let out = child.stdout.take().context("standard output is not piped")?;
        Ok(OutputFollower { child, lines: BufReader::new(out).lines(), lines_read: Vec::new() })
    }

    /// Returns the next line that contains `text`, skipping earlier lines.
    pub async fn wait_for_line(&mut self, text: &str, limit: Duration) -> Result<String> {
        let listen = async {
            while let Some(line) = self.lines.next_line().await? {
                self.lines_read.push(line.clone());
                if line.contains(text) {
                    return Ok(line);
                }
            }
            bail!("the program exited without printing {text:?}")
        };
        let result = tokio::time::timeout(limit, listen).await;
        result
            .unwrap_or_else(|_| bail!("{text:?} was not printed within {limit:?}"))
            .with_context(|| format!("output so far: {:#?}", self.lines_read))
    }

    /// All lines read so far.
    pub fn lines_read(&self) -> &[String] {
        &self.lines_read
    }

    /// Waits for the program to exit, and returns its exit code.
    pub async fn wait_for_exit(mut self, limit: Duration) -> Result<i32> {
        let status = tokio::time::timeout(limit, self.child.wait()).await.context("no exit in time")??;
        Ok(status.code().unwrap_or(-1))
    }
}

/// Finds `name` below the directories in which Linux distributions install libraries.
pub fn system_library(name: &str) -> Result<PathBuf> {
    let multiarch = std::fs::read_dir("/usr/lib")?.flatten().map(|entry| entry.path());
    let directories = ["/usr/lib64", "/usr/lib"].map(PathBuf::from).into_iter().chain(multiarch);
    let found = directories.map(|directory| directory.join(name)).find(|path| path.is_file());
    found.with_context(|| format!("{name} is missing: run tests/install-tools"))
}
