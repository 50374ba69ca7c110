//! End-to-end tests of `revoqctl` against a mock control plane with real TLS and scripted responses.
//! Only the tests in `messages` use real replicas. The cluster tests cover the other responses of a real
//! control plane.
mod commands;
mod failures;
mod help;
mod import;
mod messages;
mod policies;
mod server;

use std::ffi::OsString;
use std::path::PathBuf;

use revoq_proto::context::Bundle;
use server::{MockResponses, MockServer, TestPki};
use tempfile::TempDir;

/// Mock replicas, and a temporary directory with an administrator's bundle for them.
struct CliTestEnv {
    directory: TempDir,
    servers: Vec<MockServer>,
}

/// The exit code and output of a `revoqctl` run.
#[derive(Debug)]
struct CommandOutput {
    code: u8,
    stdout: String,
    stderr: String,
}

impl CliTestEnv {
    async fn start(scripts: impl IntoIterator<Item = MockResponses>) -> CliTestEnv {
        let pki = TestPki::new();
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut servers = Vec::new();
        for script in scripts {
            servers.push(MockServer::start(&pki, script).await);
        }
        let identity = pki.identity("administrator");
        let bundle = Bundle {
            cluster: "north".to_owned(),
            endpoints: servers.iter().map(|server| server.address.clone()).collect(),
            authority: identity.authority_pem,
            certificate: identity.certificates_pem,
            key: identity.key_pem,
        };
        let env = CliTestEnv { directory, servers };
        std::fs::write(env.path("administrator.toml"), bundle.to_toml()).expect("written");
        env
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs `revoqctl` in this process. Splits `line` at whitespace and replaces `{}` with the directory.
    async fn run(&self, line: &str) -> CommandOutput {
        let line = line.replace("{}", self.directory.path().to_str().expect("UTF-8"));
        let config = self.path("contexts.toml");
        let fixed = ["revoqctl", "--config", config.to_str().expect("UTF-8")];
        // A short timeout keeps the failure tests fast.
        let timeout: &[&str] = if line.contains("--timeout") { &[] } else { &["--timeout", "2s"] };
        let words = fixed.into_iter().chain(timeout.iter().copied()).chain(line.split_whitespace());
        let cli = match revoq_admin::cli::parse(&words.map(OsString::from).collect::<Vec<_>>()) {
            Ok(cli) => cli,
            // Mirrors `main`.
            Err(error) => {
                let code = u8::try_from(error.exit_code()).expect("clap exits with 0 or 2");
                return CommandOutput { code, stdout: String::new(), stderr: error.to_string() };
            }
        };
        let mut out = Vec::new();
        let mut notes = Vec::new();
        let code = revoq_admin::run(cli, &mut out, &mut notes).await;
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        CommandOutput { code, stdout: text(out), stderr: text(notes) }
    }

    /// Runs the binary in a pseudoterminal and types `answer`. Returns the exit code and output.
    async fn run_in_terminal(&self, line: &str, answer: &str) -> (Option<i32>, String) {
        let bundle = self.path("administrator.toml");
        let path = self.path("answer");
        let command = format!("{} --context {} {line}", env!("CARGO_BIN_EXE_revoqctl"), bundle.display());
        std::fs::write(&path, answer).expect("written");
        let done = tokio::task::spawn_blocking(move || {
            let answer = std::fs::File::open(path).expect("present");
            let mut script = std::process::Command::new("script");
            script.args(["--quiet", "--return", "--command", &command, "/dev/null"]).stdin(answer).output()
        });
        let done = done.await.expect("no panic").expect("`script` from util-linux is installed");
        (done.status.code(), String::from_utf8_lossy(&done.stdout).into_owned())
    }

    /// Runs `revoqctl` with the administrator's bundle.
    async fn ctl(&self, line: &str) -> CommandOutput {
        self.run(&format!("--context {{}}/administrator.toml {line}")).await
    }

    /// Runs `revoqctl` with the administrator's bundle, asserts success, and returns standard output.
    async fn ok(&self, line: &str) -> String {
        let done = self.ctl(line).await;
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.stdout
    }

    /// Like `ok`, and asserts that the output contains every string in `all`.
    async fn prints(&self, line: &str, all: &[&str]) -> String {
        let out = self.ok(line).await;
        for expected in all {
            assert!(out.contains(expected), "{line}: {expected:?} is not in {out}");
        }
        out
    }

    async fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.ok(&format!("-o json {line}")).await).expect("JSON")
    }

    /// Asserts that the command exits with `code`, and that standard error contains `expected`.
    async fn fails(&self, line: &str, code: u8, expected: &str) {
        let done = self.ctl(line).await;
        assert!(done.code == code && done.stderr.contains(expected), "{line}: {expected:?}: {done:?}");
    }
}
