//! End-to-end tests of `revoqctl` against a mock control plane with real TLS and scripted responses.
//! Only the tests in `messages` use real replicas. The cluster tests cover the other responses of a real
//! control plane.
mod commands;
mod failures;
mod import;
mod messages;
mod policies;
mod server;

use std::path::PathBuf;

use clap::Parser as _;
use revoq_admin::cli::Cli;
use revoq_proto::context::Bundle;
use server::{Pki, Script, Server};
use tempfile::TempDir;

/// Mock replicas, and a temporary directory with an administrator's bundle for them.
struct Lab {
    folder: TempDir,
    servers: Vec<Server>,
}

/// The exit code and output of a `revoqctl` run.
#[derive(Debug)]
struct Done {
    code: u8,
    out: String,
    notes: String,
}

impl Lab {
    async fn start(scripts: impl IntoIterator<Item = Script>) -> Lab {
        let (pki, folder) = (Pki::new(), tempfile::tempdir().expect("a temporary directory"));
        let mut servers = Vec::new();
        for script in scripts {
            servers.push(Server::start(&pki, script).await);
        }
        let identity = pki.identity("administrator");
        let bundle = Bundle {
            cluster: "north".to_owned(),
            endpoints: servers.iter().map(|server| server.address.clone()).collect(),
            authority: identity.authority_pem,
            certificate: identity.certificates_pem,
            key: identity.key_pem,
        };
        let lab = Lab { folder, servers };
        std::fs::write(lab.path("administrator.toml"), bundle.to_toml()).expect("written");
        lab
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Runs `revoqctl` in this process. Splits `line` at whitespace and replaces `{}` with the directory.
    async fn run(&self, line: &str) -> Done {
        let line = line.replace("{}", self.folder.path().to_str().expect("UTF-8"));
        let config = self.path("contexts.toml");
        let fixed = ["revoqctl", "--config", config.to_str().expect("UTF-8")];
        // A short timeout keeps the failure tests fast.
        let timeout: &[&str] = if line.contains("--timeout") { &[] } else { &["--timeout", "2s"] };
        let words = fixed.into_iter().chain(timeout.iter().copied()).chain(line.split_whitespace());
        let cli = match Cli::try_parse_from(words) {
            Ok(cli) => cli,
            // Mirrors `Cli::parse` in `main`.
            Err(error) => {
                let code = u8::try_from(error.exit_code()).expect("clap exits with 0 or 2");
                return Done { code, out: String::new(), notes: error.to_string() };
            }
        };
        let (mut out, mut notes) = (Vec::new(), Vec::new());
        let code = revoq_admin::run(cli, &mut out, &mut notes).await;
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        Done { code, out: text(out), notes: text(notes) }
    }

    /// Runs the binary in a pseudoterminal and types `answer`. Returns the exit code and output.
    async fn on_a_terminal(&self, line: &str, answer: &str) -> (Option<i32>, String) {
        let (bundle, path) = (self.path("administrator.toml"), self.path("answer"));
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
    async fn ctl(&self, line: &str) -> Done {
        self.run(&format!("--context {{}}/administrator.toml {line}")).await
    }

    /// Runs `revoqctl` with the administrator's bundle, asserts success, and returns standard output.
    async fn ok(&self, line: &str) -> String {
        let done = self.ctl(line).await;
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    }
}
