//! The Vault token: from a file, or from a login with a Kubernetes service account.

use std::path::PathBuf;
use std::time::Duration;

use reqwest::header::HeaderValue;
use revoq_proto::input;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;
use zeroize::Zeroizing;

use super::TransitConfig;
use super::http::VaultClient;
use crate::signer::SignerError;

/// The longest time between renewals.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// The time between attempts, until one has shown the token's lifetime.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often the file is checked for a new token.
const FILE_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct TokenSource {
    /// It is read for each use, because an agent or the kubelet replaces it.
    file: PathBuf,
    login: Option<Login>,
}

struct Login {
    path: String,
    role: String,
    /// Locked during a login, so that concurrent requests share one token.
    token: Mutex<Option<LoginToken>>,
}

struct LoginToken {
    header: HeaderValue,
    /// When two thirds of its lifetime have passed. `None` if it does not expire.
    due: Option<Instant>,
}

#[derive(Deserialize)]
struct AuthResponse {
    auth: Auth,
}

#[derive(Deserialize)]
struct Auth {
    client_token: String,
    /// In seconds.
    lease_duration: u32,
}

impl TokenSource {
    pub(super) fn new(config: &TransitConfig) -> TokenSource {
        let path = format!("auth/{}/login", config.auth_mount);
        let login = config.role.clone().map(|role| Login { path, role, token: Mutex::default() });
        TokenSource { file: config.token_file.clone(), login }
    }

    pub(super) async fn current(&self, client: &VaultClient) -> Result<HeaderValue, SignerError> {
        let Some(login) = &self.login else { return header(&self.read_file().await?) };
        let mut token = login.token.lock().await;
        if let Some(token) = token.as_ref().filter(|token| token.due.is_none_or(|due| Instant::now() < due)) {
            return Ok(token.header.clone());
        }
        let request = json!({ "role": login.role, "jwt": *self.read_file().await? });
        let auth = parse_auth(&client.send(&login.path, None, Some(&request)).await?)?;
        let lifetime = Duration::from_secs(auth.lease_duration.into());
        let due = (!lifetime.is_zero()).then(|| Instant::now() + lifetime * 2 / 3);
        Ok(token.insert(LoginToken { header: header(&auth.client_token)?, due }).header.clone())
    }

    /// Returns another token if the `refused` one was revoked. One that merely lacks a permission is kept, because
    /// each login leaves a token in Vault.
    pub(super) async fn replacement(
        &self,
        client: &VaultClient,
        refused: &HeaderValue,
    ) -> Result<Option<HeaderValue>, SignerError> {
        if let Some(login) = &self.login
            && client
                .send("auth/token/lookup-self", Some(refused), None)
                .await
                .is_err_and(|error| error.is_forbidden())
        {
            login.token.lock().await.take_if(|token| token.header == refused);
        }
        Ok(Some(self.current(client).await?).filter(|token| token != refused))
    }

    /// Renews the token in the file, forever. The token of a login is replaced instead.
    pub(super) async fn keep_alive(&self, client: &VaultClient) {
        let mut renewed = None;
        let mut pause = RETRY_INTERVAL;
        let mut due = Instant::now();
        while self.login.is_none() {
            // A new token may have a shorter lifetime than the one before.
            if let Ok(token) = self.current(client).await
                && (renewed.as_ref() != Some(&token) || due <= Instant::now())
            {
                match timeout(RENEWAL_TIMEOUT, renew(client, &token)).await {
                    Ok(Ok(lifetime)) => pause = (lifetime / 3).min(RENEWAL_INTERVAL),
                    // Not every token is renewable. If one expires, the requests that need it say so.
                    failure => debug!(?failure, "the Vault token was not renewed"),
                }
                renewed = Some(token);
                due = Instant::now() + pause;
            }
            sleep(FILE_INTERVAL).await;
        }
    }

    async fn read_file(&self) -> Result<Zeroizing<String>, SignerError> {
        let file = self.file.clone();
        let read = spawn_blocking(move || input::read_text(&file).map(Zeroizing::new)).await;
        let text = read.unwrap_or_else(|error| Err(error.into()));
        let text = text.map_err(|error| no_token(format!("{}: {error}", self.file.display())))?;
        match text.trim() {
            "" => Err(no_token(format!("{} is empty", self.file.display()))),
            token => Ok(Zeroizing::new(token.to_owned())),
        }
    }
}

/// Returns the token's new lifetime.
async fn renew(client: &VaultClient, token: &HeaderValue) -> Result<Duration, SignerError> {
    let response = client.send("auth/token/renew-self", Some(token), Some(&json!({}))).await?;
    Ok(Duration::from_secs(parse_auth(&response)?.lease_duration.into()))
}

fn parse_auth(response: &[u8]) -> Result<Auth, SignerError> {
    // The parser's message could quote the token.
    let parsed = serde_json::from_slice::<AuthResponse>(response);
    Ok(parsed.map_err(|_| SignerError::bad_response("Vault's response has no token"))?.auth)
}

fn header(token: &str) -> Result<HeaderValue, SignerError> {
    let mut header =
        HeaderValue::from_str(token).map_err(|_| no_token("the file must contain only the token"))?;
    header.set_sensitive(true);
    Ok(header)
}

fn no_token(detail: impl std::fmt::Display) -> SignerError {
    SignerError::new("the replica has no token for the signer", detail)
}
