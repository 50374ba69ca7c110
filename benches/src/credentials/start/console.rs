//! A client for the console, which has searches that the gRPC API lacks.

use anyhow::{Context, Result, ensure};
use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Channel;

/// A signed-in session of a console without TLS.
pub(super) struct ConsoleClient {
    address: String,
    cookie: String,
}

impl ConsoleClient {
    pub(super) async fn sign_in(channel: Channel) -> Result<ConsoleClient> {
        let link = AdministratorsClient::new(channel).sign_in(v1::SignInRequest {}).await?.into_inner().link;
        let parts = link.strip_prefix("http://").and_then(|link| link.split_once("/sign-in#"));
        let (address, secret) = parts.context("the sign-in link has an unknown form")?;
        let client = ConsoleClient { address: address.to_owned(), cookie: String::new() };
        let response = client.request("POST", "/sign-in", &format!("link={secret}")).await?;
        let cookie = response.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        Ok(ConsoleClient { cookie: cookie.context("the console set no cookie")?.to_owned(), ..client })
    }

    /// Returns the whole response, which must be a page or a redirect.
    pub(super) async fn request(&self, method: &str, path: &str, form: &str) -> Result<String> {
        let ConsoleClient { address, cookie } = self;
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nOrigin: http://{address}\r\nCookie: {cookie}\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n{form}",
            form.len()
        );
        let mut stream = TcpStream::connect(address).await?;
        let mut response = String::new();
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        stream.read_to_string(&mut response).await?;
        let status = response.lines().next().unwrap_or_default();
        ensure!(matches!(status.split(' ').nth(1), Some("200" | "303")), "{method} {path}: {status}");
        Ok(response)
    }
}
