//! Fatal errors of a replica: messages, exit codes, and the effect on its clients.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::access_control::get;
use crate::support::process::{ReplicaProcess, address, administrator, change};
use crate::support::{TestCluster, expect_error, hello, until};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::join_all;
use futures_util::stream::unfold;
use revoq_control::{Config, Join, NodeKind, Replica};
use revoq_proto::client::Tls;
use revoq_proto::token::JoinToken;
use revoq_proto::v1;
use revoq_proto::v1::broker_message::{Message, Renew};
use revoq_proto::v1::node_client::NodeClient;
use revoq_proto::v1::settings_client::SettingsClient;
use tokio::net::TcpStream;
use tokio_stream::StreamExt as _;
use tonic::Code;

const TOKEN_TTL: Duration = Duration::from_secs(60);
const STOPPED: &str = "this replica has stopped; try another replica";

/// A small tmpfs, unmounted on drop.
struct SmallTmpfs(PathBuf);

impl SmallTmpfs {
    fn mount(at: &Path) -> Result<SmallTmpfs> {
        std::fs::create_dir_all(at)?;
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=24m", "tmpfs"]).arg(at).output()?;
        ensure!(
            mounted.status.success(),
            "cannot mount a tmpfs: {}",
            String::from_utf8_lossy(&mounted.stderr)
        );
        Ok(SmallTmpfs(at.to_owned()))
    }

    /// Fills all free space, including space that was released since the last call.
    fn fill(&self) -> Result<()> {
        let mut file = std::fs::File::options().create(true).append(true).open(self.0.join("filler"))?;
        loop {
            match file.write_all(&[7; 4096]) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => return Ok(()),
                Err(error) => bail!(error),
            }
        }
    }

    fn free(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.0.join("filler"))?)
    }
}

impl Drop for SmallTmpfs {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.0).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "unmounting {} failed", self.0.display());
    }
}

/// Opens a broker's watch stream to replica `n` and waits for the first message.
async fn watch(
    replicas: &TestCluster,
    n: usize,
    broker: &Tls,
) -> Result<tonic::Streaming<v1::ControlMessage>, tonic::Status> {
    let hello = tokio_stream::once(v1::BrokerMessage { message: Some(Message::Hello(hello())) });
    let channel =
        replicas.channel_as(n, broker).map_err(|error| tonic::Status::unknown(error.to_string()))?;
    // Keep renewing the lease, so that the broker is not considered lost.
    let renewals = unfold(1, |sequence| async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let renew = Message::Renew(Renew { sequence, ..Renew::default() });
        Some((v1::BrokerMessage { message: Some(renew) }, sequence + 1))
    });
    let messages = hello.chain(renewals);
    let mut stream = NodeClient::new(channel).watch(messages).await?.into_inner();
    stream.message().await?;
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_a_full_disk_rejects_all_clients_with_mounts() -> Result<()> {
    let mut replicas = TestCluster::start(2).await?;
    let disk = SmallTmpfs::mount(&replicas.data(2))?;
    replicas.add().await?;
    replicas.follower().await?;
    let broker = replicas.join_broker("broker-1").await?;
    let mut stream =
        until("the broker is known", async || Ok(watch(&replicas, 2, &broker).await.ok())).await?;
    let http = replicas.get(2).http_address().context("an HTTP address")?;
    let fault = {
        let stopped = replicas.get(2).stopped();
        tokio::pin!(stopped);
        loop {
            disk.fill()?;
            tokio::select! {
                fault = &mut stopped => break fault,
                () = commit(&replicas) => {}
            }
        }
    };
    ensure!(fault.exit_code() == 3, "{fault}");
    let text = fault.to_string();
    ensure!(text.contains("disk error at") && text.contains("No space left on device"), "{text}");
    let ready = get(http, "/readyz").await?;
    ensure!(ready.starts_with("HTTP/1.1 503") && ready.contains(&text), "{ready}");
    ensure!(get(http, "/healthz").await?.starts_with("HTTP/1.1 200"));
    let ended = async {
        loop {
            if let Err(status) = stream.message().await {
                break status;
            }
        }
    };
    let ended = tokio::time::timeout(Duration::from_secs(60), ended).await.context("the stream ends")?;
    expect_error(Err::<(), _>(ended), Code::Unavailable, &[STOPPED])?;
    expect_error(watch(&replicas, 2, &broker).await.map(drop), Code::Unavailable, &[STOPPED])?;
    let mut settings = SettingsClient::new(replicas.channel(2)?);
    expect_error(settings.list(v1::ListSettingsRequest {}).await, Code::Unavailable, &[STOPPED])?;

    until("the other replicas commit", async || Ok(replicas.get(0).commit_empty().await.ok())).await?;
    replicas.stop_one(2).await;
    disk.free()?;
    replicas.start_one(2).await?;
    until("the replica has caught up", async || {
        let there = replicas.get(0).status();
        let here = replicas.get(2).status();
        Ok((replicas.get(2).is_ready() && there.applied == here.applied).then_some(()))
    })
    .await?;
    ensure!(replicas.get(0).status().digest == replicas.get(2).status().digest);
    replicas.stop().await;
    Ok(())
}

/// Commits a batch. Errors are ignored, because outcomes are unknown if the failing replica is the leader.
async fn commit(replicas: &TestCluster) {
    join_all((0..256).map(|_| replicas.get(0).commit_empty())).await;
}

/// Commits until the process exits, and returns its exit code.
async fn commit_until_exit(replicas: &TestCluster, process: &mut ReplicaProcess) -> Result<i32> {
    let committing = async {
        loop {
            commit(replicas).await;
        }
    };
    tokio::select! {
        code = process.wait_for_exit() => code,
        () = committing => unreachable!("the loop never ends"),
    }
}

async fn caught_up(replicas: &TestCluster) -> Result<()> {
    until("all three replicas have caught up", async || {
        replicas.get(0).commit_empty().await?;
        let status = replicas.get(0).status();
        let matched = status.members.iter().filter(|member| member.matched >= Some(status.applied - 1));
        Ok((status.members.len() == 3 && matched.count() == 3).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_code_indicates_whether_a_restart_can_help() -> Result<()> {
    let mut replicas = TestCluster::start(2).await?;
    // The bootstrap replica is the leader, so the process below never leads while it is limited.
    replicas.follower().await?;
    let token = replicas.get(0).create_join_token(NodeKind::Replica, Some(1), TOKEN_TTL).await?;
    let data = replicas.data(2);
    let at = replicas.get(0).address().to_string();
    // `ulimit -f` counts blocks of 512 bytes.
    let mut process = ReplicaProcess::start_limited(
        &data,
        "replica-2",
        Some(&Join { token, endpoints: vec![at] }),
        "-f 512",
    )?;
    ensure!(commit_until_exit(&replicas, &mut process).await? == 3, "{}", process.log());
    let log = process.log();
    ensure!(log.contains("ERROR") && log.contains("stopping this replica: disk error at"), "{log}");
    ensure!(!log.contains("has not sent its state"), "it kept waiting to join: {log}");
    let last = log.lines().last().unwrap_or_default();
    ensure!(last.starts_with("revoq-control: disk error") && last.contains("File too large"), "{log}");
    // Restart with the same data and no file size limit.
    let process = ReplicaProcess::start(&data, "replica-2", None)?;
    caught_up(&replicas).await.with_context(|| process.log())?;

    // Kill the replica and truncate its newest write-ahead log to half. Wait until all of it is acknowledged
    // first, because a replica tolerates the loss of an unacknowledged tail.
    commit(&replicas).await;
    until("all entries are replicated", async || {
        let status = replicas.get(0).status();
        let matched = status.members.iter().filter(|member| member.matched >= Some(status.last_log));
        Ok((matched.count() == 3).then_some(()))
    })
    .await?;
    process.kill()?;
    let rows = data.join("state/rocksdb");
    let logs = std::fs::read_dir(&rows)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    let newest = logs.into_iter().filter(|path| path.extension().is_some_and(|end| end == "log")).max();
    let newest = std::fs::File::options().write(true).open(newest.context("a log")?)?;
    newest.set_len(newest.metadata()?.len() / 2)?;
    for _ in 0..2 {
        let mut process = ReplicaProcess::start(&data, "replica-2", None)?;
        ensure!(process.wait_for_exit().await? == 4, "{}", process.log());
        let log = process.log();
        let last = log.lines().last().unwrap_or_default();
        ensure!(last.starts_with("revoq-control: the write-ahead log in"), "{log}");
        ensure!(
            last.contains("acknowledged writes") && last.contains("revoqctl cluster remove NODE"),
            "{log}"
        );
    }
    std::fs::remove_dir_all(data.join("state"))?;
    let mut process = ReplicaProcess::start(&data, "replica-2", None)?;
    ensure!(process.wait_for_exit().await? == 4, "{}", process.log());
    let last = process.log().lines().last().unwrap_or_default().to_owned();
    ensure!(
        last.starts_with("revoq-control: there is no state in") && last.contains("lost its vote history"),
        "{last}"
    );

    // Apply the remedy that the error message gives.
    let node =
        replicas.get(0).status().members.iter().map(|member| member.node).max().context("no members")?;
    let mut cluster = v1::cluster_client::ClusterClient::new(replicas.channel(0)?);
    cluster.remove_node(v1::RemoveNodeRequest { node }).await?;
    std::fs::remove_dir_all(&data)?;
    replicas.add().await?;
    caught_up(&replicas).await?;
    replicas.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_beyond_the_file_limit_do_not_stop_a_replica() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("0");
    let process = ReplicaProcess::start_limited(&data, "replica-0", None, "-n 256")?;
    let address = until("the cluster is bootstrapped", async || Ok(address(&data).ok())).await?;
    let before = administrator(&data, &address)?;
    until("changes are accepted", async || Ok(change(before.clone()).await.ok())).await?;
    let idle = join_all((0..400).map(|_| TcpStream::connect(&address))).await;
    ensure!(idle.iter().filter(|connection| connection.is_ok()).count() > 256, "{idle:?}");
    // The store checks its files every second.
    for _ in 0..40 {
        change(before.clone()).await.with_context(|| process.log())?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Connections that do not start a TLS handshake are closed.
    let after = administrator(&data, &address)?;
    until("new connections work", async || Ok(change(after.clone()).await.ok())).await?;
    drop(idle);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_does_not_touch_the_data_of_the_first() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("0");
    let process = ReplicaProcess::start(&data, "replica-0", None)?;
    let address = until("the cluster is bootstrapped", async || Ok(address(&data).ok())).await?;
    let administrator = administrator(&data, &address)?;
    until("changes are accepted", async || Ok(change(administrator.clone()).await.ok())).await?;
    // Use a different address, or the process would exit before it opens the data directory.
    let second = Command::new(env!("CARGO_BIN_EXE_revoq-control"))
        .args(["--name", "replica-0", "--listen", "127.0.0.2:0", "--advertise", &address, "--data"])
        .arg(&data)
        .env("REVOQ_CONTROL_SECRET", crate::support::process::SECRET)
        .output()?;
    let stderr = String::from_utf8_lossy(&second.stderr).into_owned();
    ensure!(
        second.status.code() == Some(1) && stderr.contains("another process has the store in"),
        "{stderr}"
    );
    change(administrator).await.with_context(|| process.log())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_join_is_retried() -> Result<()> {
    let mut replicas = TestCluster::start(1).await?;
    // Interrupted before the join response arrived: only the marker file exists.
    let token = replicas.get(0).create_join_token(NodeKind::Replica, Some(1), TOKEN_TTL).await?;
    std::fs::create_dir_all(replicas.data(1))?;
    std::fs::write(replicas.data(1).join("joining"), "")?;
    let without =
        Replica::start(replicas.config(1)).await.err().context("it must not bootstrap a cluster")?;
    ensure!(without.exit_code() == 2 && without.to_string().contains("has an unfinished join"), "{without}");
    let forged = JoinToken { secret: [7; 32], ..token.parse()? };
    let used = replicas
        .join(1, forged.to_string())
        .await
        .err()
        .context("an unknown token must be rejected")?
        .to_string();
    ensure!(used.contains("an earlier join was interrupted"), "{used}");
    // Interrupted after the token was used up, but before the response was saved.
    let keyring = replicas.data(1).join("key-encryption-key");
    std::fs::create_dir(&keyring)?;
    let unsaved = replicas.join(1, token.clone()).await.err().context("saving the response must fail")?;
    ensure!(unsaved.to_string().contains("key-encryption-key"), "{unsaved}");
    std::fs::remove_dir(&keyring)?;
    let mode = replicas.data(1).join("joining").metadata()?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "the saved request has a private key");
    // The cluster has recorded the ephemeral port of that attempt.
    let learner = until("the replica is a learner", async || {
        Ok(replicas.get(0).status().members.into_iter().find(|member| !member.voter))
    });
    let listen = learner.await?.address.parse()?;
    let resume = |token| {
        let join = Some(Join { token, endpoints: vec![replicas.get(0).address().to_string()] });
        Replica::start(Config { listen, join, ..replicas.config(1) })
    };
    let other = resume(forged.to_string()).await.err().context("another token must not resume")?;
    ensure!(other.to_string().contains("an earlier join was interrupted"), "{other}");
    // Interrupted after `node.toml` was written, but before the state was created.
    let state = replicas.data(1).join("state");
    std::os::unix::fs::symlink(replicas.data(1).join("nowhere"), &state)?;
    resume(token).await.err().context("creating the state must fail")?;
    ensure!(replicas.data(1).join("node.toml").exists() && replicas.data(1).join("joining").exists());
    std::fs::remove_file(&state)?;
    let again = Replica::start(replicas.config(1)).await?;
    until("the replica has caught up", async || Ok(again.is_ready().then_some(()))).await?;
    again.shutdown().await;
    // From now on the replica is a member, so it must not start without its state.
    ensure!(!replicas.data(1).join("joining").exists());
    std::fs::remove_dir_all(&state)?;
    let gone = Replica::start(replicas.config(1)).await.err().context("a missing state must be fatal")?;
    ensure!(gone.exit_code() == 4, "{gone}");
    replicas.stop().await;
    Ok(())
}
