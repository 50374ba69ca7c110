//! A signer that is a program, which runs once for each request.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

use super::{RESPONSE_BYTES_MAX, SignerError, parse_public_key};

/// The variables that may hold the replica's secrets, or those of its archive.
const WITHHELD_PREFIXES: [&str; 2] = ["REVOQ_", "AWS_"];

pub(super) struct SignerCommand {
    pub(super) program: PathBuf,
}

impl SignerCommand {
    pub(super) async fn public_key(&self, name: &str) -> Result<Vec<u8>, SignerError> {
        parse_public_key(&self.run("public-key", name, &[]).await?)
    }

    pub(super) async fn sign(&self, name: &str, digest: &[u8]) -> Result<Vec<u8>, SignerError> {
        self.run("sign", name, digest).await
    }

    async fn run(&self, action: &str, name: &str, input: &[u8]) -> Result<Vec<u8>, SignerError> {
        let line = format!("`{} {action} {name}`", self.program.display());
        let failed = |error: io::Error| SignerError::unreachable(format!("{line}: {error}"));
        let mut process = self.spawn(action, name).map_err(failed)?;
        if let Some(mut stdin) = process.0.stdin.take() {
            // A command that fails early reads nothing, and its own error says more.
            _ = stdin.write_all(input).await;
        }
        let (output, errors) =
            tokio::try_join!(read(process.0.stdout.take()), read(process.0.stderr.take())).map_err(failed)?;
        match process.0.wait().await.map_err(failed)? {
            status if status.success() => Ok(output),
            status => {
                Err(SignerError::refused(format!("{line}: {status}: {}", String::from_utf8_lossy(&errors))))
            }
        }
    }

    fn spawn(&self, action: &str, name: &str) -> io::Result<ProcessGroup> {
        let inherited = std::env::vars_os().filter(|(name, _)| {
            !WITHHELD_PREFIXES.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
        });
        let mut command = Command::new(&self.program);
        command.args([action, name]).env_clear().envs(inherited).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().map(ProcessGroup)
    }
}

/// The leader of a process group. If it is dropped before it has exited, the whole group is killed, because a
/// script hangs in one of its children.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The ID is known only until the process is reaped, so it cannot have been reused.
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(RESPONSE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() > RESPONSE_BYTES_MAX {
        return Err(io::Error::other(format!("it printed more than {RESPONSE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}
