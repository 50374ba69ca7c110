//! Runs mosquitto with a generated configuration.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::Result;
use tokio::process::Command;

use super::certificates::BenchAuthority;
use super::{ServerKind, ServerProcess, first_line, free_addresses};

/// Starts mosquitto with additional configuration `lines`, or returns installation instructions if it is
/// missing.
pub(crate) async fn start(
    authority: &BenchAuthority,
    kind: ServerKind,
    lines: &str,
) -> Result<Result<ServerProcess, String>> {
    // It is installed in `sbin`, which may not be on the user's search path.
    let candidates = ["mosquitto", "/usr/sbin/mosquitto", "/usr/local/sbin/mosquitto"].map(PathBuf::from);
    for binary in candidates {
        if let Some(version) = first_line(&binary, &["-h"]).await? {
            let [tcp, tls] = free_addresses()?;
            let path = authority.directory.join("mosquitto.conf");
            std::fs::write(&path, configuration(authority, kind, tcp.port(), tls.port()) + lines)?;
            let mut command = Command::new(binary);
            // Discard the warning about running as root.
            command.arg("-c").arg(path).stderr(Stdio::null());
            let credentials = authority.credentials.clone();
            return ServerProcess::start(kind, version, &mut command, tcp, tls, credentials).await.map(Ok);
        }
    }
    Ok(Err("not installed; on Debian: apt-get install mosquitto".to_owned()))
}

/// Returns a configuration tuned for speed: no logging, no Nagle delay, and no window or queue smaller than a
/// broker node's.
///
/// With persistence, mosquitto writes its whole state to disk every second, and acknowledges messages before
/// they are written.
fn configuration(authority: &BenchAuthority, kind: ServerKind, tcp: u16, tls: u16) -> String {
    let BenchAuthority { directory: folder, root, certificate, key, .. } = authority;
    let persistence = if kind == ServerKind::MosquittoPersistent {
        format!("persistence true\npersistence_location {}/\nautosave_interval 1", folder.display())
    } else {
        "persistence false".to_owned()
    };
    format!(
        "{persistence}\n\
         log_dest none\n\
         connection_messages false\n\
         set_tcp_nodelay true\n\
         max_inflight_messages 1024\n\
         max_queued_messages 1000000\n\
         allow_anonymous true\n\
         user root\n\
         listener {tcp} 127.0.0.1\n\
         listener {tls} 127.0.0.1\n\
         cafile {root}\n\
         certfile {certificate}\n\
         keyfile {key}\n\
         require_certificate true\n\
         tls_version tlsv1.3\n",
        root = root.display(),
        certificate = certificate.display(),
        key = key.display(),
    )
}
