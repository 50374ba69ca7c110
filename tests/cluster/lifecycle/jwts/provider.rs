//! Controls `tests/clients/provider.js`.

use std::net::SocketAddr;

use anyhow::Result;
use revoq_tests::http;
use revoq_tests::process::{OutputFollower, node};

use super::TIMEOUT;

pub(super) struct Provider {
    pub(super) address: SocketAddr,
    _process: OutputFollower,
}

impl Provider {
    /// `keys` lists key IDs, each of which starts with its algorithm: `RS256-old,ES256-new`.
    pub(super) async fn start(keys: &str) -> Result<Provider> {
        let mut process =
            OutputFollower::start(node()?.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/provider.js")))?;
        let line = process.wait_for_line("listening ", TIMEOUT).await?;
        let provider =
            Provider { address: line.trim_start_matches("listening ").parse()?, _process: process };
        provider.publish(keys).await?;
        Ok(provider)
    }

    pub(super) fn trust_command(&self) -> String {
        format!(
            "jwt trust sso --issuer http://{0} --audience urn:revoq --jwks-url http://{0}/jwks",
            self.address
        )
    }

    pub(super) async fn jwks(&self) -> Result<String> {
        http::page(self.address, "/jwks").await
    }

    pub(super) async fn call(&self, action: &str) -> Result<String> {
        http::page(self.address, &format!("/test/{action}")).await
    }

    pub(super) async fn publish(&self, keys: &str) -> Result<()> {
        self.call(&format!("keys?ids={keys}")).await.map(drop)
    }

    /// `key` may be followed by further query parameters.
    pub(super) async fn token(&self, device: &str, key: &str) -> Result<String> {
        self.call(&format!("token?device={device}&key={key}")).await
    }

    pub(super) async fn fetches(&self) -> Result<u64> {
        Ok(self.call("fetches").await?.parse()?)
    }
}
