//! Runs the tutorials' commands as written, and compares their output with the output shown.
//!
//! Only the ports differ from what a reader runs. Tests run in parallel, possibly beside a developer's own
//! cluster, so `revoq-local` gets `--free-ports`, and each default port in the commands is replaced by the
//! actual one.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_local::{Layout, Ports};
use revoq_tests::process::{OutputFollower, binary, run_with};
use tokio::process::Command;

use super::read;

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Printed after each step, so that output can be attributed to its step.
const STEP_END: &str = "--- end of step ---";

#[tokio::test]
async fn the_readme_example_works() -> Result<()> {
    follow(&read("README.md")?).await
}

#[tokio::test]
async fn getting_started_works() -> Result<()> {
    follow(&read("docs/getting-started.md")?).await
}

/// An `sh` code block, and the contents of the `text` block after it, if any.
struct TutorialStep<'a> {
    commands: &'a str,
    output: &'a str,
}

/// Runs every step from the one that starts `revoq-local`.
async fn follow(page: &str) -> Result<()> {
    let steps = steps(page);
    let start = steps.iter().position(|step| step.commands.starts_with("revoq-local"));
    let start = start.context("the page does not start revoq-local")?;
    let directory = tempfile::tempdir()?;
    let cluster = start_cluster(steps[start].commands, directory.path()).await?;

    let steps = &steps[start + 1..];
    ensure!(steps.iter().any(|step| step.output.contains("confirmed")), "the page shows no fence");
    let script = with_actual_ports(script(steps), &cluster)?;
    // `timeout` signals its whole process group, so background clients do not outlive a hung script.
    let done = run_with(command("timeout", directory.path())?.args(["150", "bash", "-c", &script])).await?;
    ensure!(done.code == 0, "exit code {}\n{}\n{}", done.code, done.out, done.err);

    for (step, printed) in steps.iter().zip(done.out.split(STEP_END)) {
        for line in step.output.lines() {
            let found = printed.lines().any(|other| normalize(other) == normalize(line));
            ensure!(found, "the page shows {line:?}, but\n{}printed\n{printed}", step.commands);
        }
    }
    Ok(())
}

fn steps(page: &str) -> Vec<TutorialStep<'_>> {
    let mut steps: Vec<TutorialStep<'_>> = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        if let Some(commands) = block.strip_prefix("sh\n") {
            steps.push(TutorialStep { commands, output: "" });
        } else if let (Some(output), Some(step)) = (block.strip_prefix("text\n"), steps.last_mut()) {
            step.output = output;
        }
    }
    steps
}

/// One shell session that stops at the first error. The final `wait` returns only if the suspension has
/// disconnected the background client.
fn script(steps: &[TutorialStep<'_>]) -> String {
    let steps: Vec<String> =
        steps.iter().map(|step| format!("{}echo '{STEP_END}'\n", step.commands)).collect();
    format!("set -ex\ntrap 'jobs -p | xargs -r kill' EXIT\n{}wait\n", steps.concat())
}

pub(super) async fn start_cluster(commands: &str, directory: &Path) -> Result<OutputFollower> {
    let line = format!("exec {} --free-ports", commands.trim());
    let mut cluster = OutputFollower::start(command("bash", directory)?.args(["-c", &line]))?;
    cluster.wait_for_line("context ", START_TIMEOUT).await?;
    Ok(cluster)
}

/// Replaces the ports that the broker nodes would have by default with those that `cluster` printed.
fn with_actual_ports(mut script: String, cluster: &OutputFollower) -> Result<String> {
    let actual: Vec<&str> =
        cluster.lines_read().iter().filter_map(|line| line.strip_prefix("tls ")).collect();
    let scratch = tempfile::tempdir()?;
    let defaults = Layout::load_or_draw(scratch.path(), Ports::WellKnown, 1, actual.len(), false)?;
    for (default, actual) in defaults.brokers.iter().zip(actual) {
        let (_, port) = actual.rsplit_once(':').context("an address has a port")?;
        script = script.replace(&format!("-p {} ", default.tls.port()), &format!("-p {port} "));
    }
    Ok(script)
}

/// A command that runs in `directory`, with our binaries on its `PATH` and without the developer's own
/// configuration.
pub(super) fn command(program: &str, directory: &Path) -> Result<Command> {
    let revoqctl = binary("revoqctl")?;
    let mut path = OsString::from(revoqctl.parent().context("a binary is in a directory")?);
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut command = Command::new(program);
    command.current_dir(directory).env_clear().env("PATH", path).env("HOME", directory);
    Ok(command)
}

/// The words of a line without their digits, because revisions, node numbers and timings vary between runs.
fn normalize(line: &str) -> Vec<String> {
    line.split_whitespace().map(|word| word.replace(|c: char| c.is_ascii_digit(), "")).collect()
}
