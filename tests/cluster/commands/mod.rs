//! Backends send commands to devices through the API, and wait for the replies.

mod access;
mod replies;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{OutputFollower, ProcessOutput, python};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(120);
const RESPONDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/responder.py");

/// A REST client that opens one connection per request.
#[derive(Clone)]
pub(crate) struct Backend {
    address: SocketAddr,
    token: String,
}

impl Backend {
    /// Creates an API token that is named after its role. `options` are further arguments of that command.
    pub(crate) async fn with_role(
        lab: &InProcessTestCluster,
        role: &str,
        options: &[&str],
    ) -> Result<Backend> {
        let created =
            lab.revoqctl_json(&[&["api-token", "create", role, "--role", role], options].concat()).await?;
        Ok(Backend {
            address: lab.rest(0)?,
            token: created["token"].as_str().context("no token")?.to_owned(),
        })
    }

    fn at(&self, address: SocketAddr) -> Backend {
        Backend { address, token: self.token.clone() }
    }

    /// Returns the status and the body of a route below `/api/v1/`.
    pub(crate) async fn call(&self, method: &str, route: &str, body: Value) -> Result<(u16, Value)> {
        let Backend { address, token } = self;
        let body = body.to_string();
        let request = format!(
            "{method} /api/v1/{route} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(address).await?;
        let mut response = String::new();
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").context("the response has no end of headers")?;
        Ok((head.split(' ').nth(1).context("no status")?.parse()?, serde_json::from_str(body)?))
    }

    /// Retries after status 503, which promises that nothing was published.
    async fn publish(&self, message: Value) -> Result<Value> {
        let end = Instant::now() + TIMEOUT;
        loop {
            let (status, body) = self.call("POST", "messages", message.clone()).await?;
            if status != 503 || Instant::now() > end {
                ensure!(status == 200, "{status}: {body}");
                return Ok(body);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Starts a paho device on broker node `n`, which answers the commands on `topic` in batches of `count`.
async fn responder(
    lab: &InProcessTestCluster,
    n: usize,
    version: &str,
    topic: &str,
    count: usize,
) -> Result<OutputFollower> {
    let pem = lab.write_pem(&lab.issue(&topic.replace('/', "-")).await?)?;
    let mut command = Command::new(python("2.1.0")?);
    command.args([RESPONDER, &lab.broker(n).port().to_string()]).arg(pem);
    let mut device = OutputFollower::start(command.args([version, topic, &count.to_string()]))?;
    device.wait_for_line("subscribed", TIMEOUT).await?;
    Ok(device)
}

/// Runs `revoqctl` with arguments that have no spaces.
pub(crate) async fn revoqctl(lab: &InProcessTestCluster, line: &str) -> Result<ProcessOutput> {
    lab.revoqctl(&Vec::from_iter(line.split(' '))).await
}
