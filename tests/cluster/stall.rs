//! Stalled clients are disconnected, and do not block other clients.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::Transition;
use revoq_tests::{InProcessTestCluster, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(60);
const HANDSHAKES: &str = "revoq_broker_handshakes_total";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_never_reads_is_reset_at_the_cut_deadline() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("cut_deadline", "1s").await?;
    let deaf = lab.issue("deaf").await?;
    let loud = lab.issue("loud").await?;
    let mut client = lab.connect(0, &deaf, "deaf").await?;
    client.subscribe("flood").await?;
    let socket = client.into_stream();
    let mut publisher = lab.connect(0, &loud, "loud").await?;
    // Far more than both socket buffers hold, so that the broker's writes block.
    let payload = "x".repeat(60_000);
    for _ in 0..200 {
        publisher.publish_acknowledged("flood", &payload).await?;
    }
    lab.change(0, Transition::Suspend, deaf.selector()).await?;
    // Reading would unblock the broker's writes, so only poll the socket for the reset.
    let tcp = socket.get_ref().0;
    until("the socket is reset", TIMEOUT, || async {
        let ready = tcp.ready(Interest::READABLE | Interest::WRITABLE).await?;
        let error = tcp.take_error()?;
        Ok((error.is_some() || ready.is_write_closed()).then_some(()))
    })
    .await?;
    lab.wait_metric(0, "revoq_broker_resets_total", "", 1.0).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_half_open_handshakes_do_not_block_a_good_one() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let good = lab.issue("good").await?;
    let mut half_open = Vec::new();
    for _ in 0..1_000 {
        let mut stream = TcpStream::connect(lab.broker(0)).await?;
        // Send the start of a `ClientHello`, and never the rest.
        stream.write_all(&[0x16, 0x03, 0x01, 0x02, 0x00, 0x01, 0x00]).await?;
        half_open.push(stream);
    }
    lab.connect(0, &good, "good").await?.ping().await?;
    let timed_out = lab.metric(0, HANDSHAKES, "result=\"timed_out\"").await?;
    ensure!(timed_out == 0.0, "the client waited for {timed_out} half-open handshakes to time out");
    drop(half_open);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_byte_that_is_not_tls_closes_without_a_timeout() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let mut stream = TcpStream::connect(lab.broker(0)).await?;
    stream.write_all(&[0x10, 0x12, 0x00, 0x04, 0x4d, 0x51]).await?;
    let mut answer = Vec::new();
    // The node may reset the connection.
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut answer)).await.context("still open")?;
    lab.wait_metric(0, HANDSHAKES, "result=\"not_tls\"", 1.0).await?;
    ensure!(answer.is_empty(), "plaintext was answered: {answer:?}");
    lab.cluster.shutdown().await;
    Ok(())
}
