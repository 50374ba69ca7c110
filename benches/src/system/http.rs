//! A client for a broker's health and metrics endpoints.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Waits until `/readyz` returns 200.
pub(crate) async fn until_ready(http: SocketAddr) -> Result<()> {
    until_ready_within(http, READY_TIMEOUT).await
}

pub(crate) async fn until_ready_within(http: SocketAddr, timeout: Duration) -> Result<()> {
    let end = Instant::now() + timeout;
    while Instant::now() < end {
        // Connections are refused until the process has bound the port.
        if let Ok(response) = get(http, "/readyz").await
            && response.split(' ').nth(1) == Some("200")
        {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("the server at {http} was not ready within {timeout:?}")
}

/// Waits until a metric exists and is at least `least`.
pub(crate) async fn until_metric(http: SocketAddr, name: &str, least: f64) -> Result<()> {
    let end = Instant::now() + READY_TIMEOUT;
    while Instant::now() < end {
        if metric(http, name).await.is_ok_and(|value| value >= least) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("{name} is missing or below {least} after {READY_TIMEOUT:?}")
}

/// Reads the value of a metric.
pub(crate) async fn metric(http: SocketAddr, name: &str) -> Result<f64> {
    let text = get(http, "/metrics").await?;
    let row = text.lines().find_map(|line| line.strip_prefix(name)).with_context(|| name.to_owned())?;
    Ok(row.trim().parse()?)
}

/// Returns the whole response, including its headers.
pub(crate) async fn get(http: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(http).await?;
    // HTTP/1.0 has no chunked encoding.
    let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
