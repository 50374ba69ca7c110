//! Calls the REST API of a fleet's first replica.

use anyhow::{Context, Result};
use revoq_tests::process::run_with;
use revoq_tests::{ProcessFleet, TestClusterHost};
use serde_json::Value;
use tokio::process::Command;

use crate::revoqctl::stdout;

pub(crate) struct RestClient<'a> {
    fleet: &'a ProcessFleet,
    address: String,
    token: String,
}

impl<'a> RestClient<'a> {
    /// Creates a token for an administrator of the default tenant.
    pub(crate) async fn administrator(fleet: &'a ProcessFleet) -> Result<RestClient<'a>> {
        let token = stdout(fleet, "--tenant default api-token create ci --role administrator").await?;
        RestClient::new(fleet, &stdout(fleet, "console").await?, &token)
    }

    /// `link` is the output of `revoqctl console`.
    pub(crate) fn new(fleet: &'a ProcessFleet, link: &str, token: &str) -> Result<RestClient<'a>> {
        let address = link.split('/').nth(2).context("`console` printed no link")?.to_owned();
        Ok(RestClient { fleet, address, token: token.trim().to_owned() })
    }

    /// A request for a path below `/api/v1/`.
    pub(crate) fn curl(&self, method: &str, path: &str) -> Command {
        // Without a certificate, the replica listens only on the loopback address of its host.
        let mut curl = self.fleet.hosts().command(TestClusterHost::Replica(0), "curl");
        curl.args(["-sS", "--noproxy", "*", "--oauth2-bearer", &self.token, "--request", method]);
        curl.arg(format!("http://{}/api/v1/{path}", self.address));
        curl
    }

    pub(crate) async fn call(&self, method: &str, path: &str) -> Result<Value> {
        response(&mut self.curl(method, path)).await
    }

    pub(crate) async fn post(&self, path: &str, key: &str, body: &Value) -> Result<Value> {
        let mut curl = self.curl("POST", path);
        let key = format!("Idempotency-Key: {key}");
        response(curl.args(["--header", &key, "--json", &body.to_string()])).await
    }
}

async fn response(curl: &mut Command) -> Result<Value> {
    let done = run_with(curl).await?;
    serde_json::from_str(&done.out).with_context(|| format!("{done:?}"))
}
