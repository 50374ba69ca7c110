//! The Transit secrets engine of Vault and `OpenBao`.

mod http;
mod token;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Url;
use revoq_state::authorities::ExternalKey;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{SignerError, parse_public_key, replaced_key};
use crate::outbound::parse_url;
use http::{VaultClient, VaultError};
use token::TokenSource;

/// The length of a SHA-384 digest.
const SHA_384_BYTES: usize = 48;

/// How a replica reaches Transit.
#[derive(Clone, Debug)]
pub struct TransitConfig {
    pub address: String,
    /// The path at which the engine is mounted.
    pub mount: String,
    pub namespace: Option<String>,
    /// The CA certificates that are trusted instead of the system's.
    pub ca: Option<PathBuf>,
    /// Holds a Vault token or, with a `role`, a JWT.
    pub token_file: PathBuf,
    /// The role for Kubernetes authentication.
    pub role: Option<String>,
    /// The path at which the authentication method is mounted, below `auth`.
    pub auth_mount: String,
}

pub(super) struct Transit {
    client: VaultClient,
    tokens: TokenSource,
    mount: String,
    /// The version of each key in use, by its public key.
    versions: Mutex<HashMap<Vec<u8>, u64>>,
}

#[derive(Deserialize)]
struct Response<T> {
    data: T,
}

#[derive(Deserialize)]
struct KeyData {
    #[serde(rename = "type")]
    key_type: String,
    /// The versions of a symmetric key are only numbers.
    keys: BTreeMap<u64, Value>,
}

#[derive(Deserialize)]
struct SignatureData {
    /// `vault:vVERSION:BASE64`.
    signature: String,
}

impl Transit {
    pub(super) fn new(config: TransitConfig) -> Result<Transit, String> {
        let client = VaultClient::new(&config)?;
        Ok(Transit {
            client,
            tokens: TokenSource::new(&config),
            mount: config.mount,
            versions: Mutex::default(),
        })
    }

    pub(super) async fn latest_public_key(&self, name: &str) -> Result<Vec<u8>, SignerError> {
        let latest = self.public_keys(name).await?.pop_last();
        latest.map(|(_, spki)| spki).ok_or_else(|| SignerError::bad_response("the key has no version"))
    }

    /// Finds the version that has the authority's public key, because a rotation adds others.
    pub(super) async fn find_version(&self, key: &ExternalKey) -> Result<u64, SignerError> {
        let mut all = self.public_keys(&key.name).await?.into_iter();
        let (version, _) = all.find(|(_, spki)| *spki == key.spki).ok_or_else(replaced_key)?;
        self.versions().insert(key.spki.clone(), version);
        Ok(version)
    }

    pub(super) async fn sign(&self, key: &ExternalKey, digest: &[u8]) -> Result<Vec<u8>, SignerError> {
        let known = self.versions().get(&key.spki).copied();
        let version = match known {
            Some(version) => version,
            None => self.find_version(key).await?,
        };
        let request = json!({
            "input": STANDARD.encode(digest),
            "prehashed": true,
            "hash_algorithm": if digest.len() == SHA_384_BYTES { "sha2-384" } else { "sha2-256" },
            "marshaling_algorithm": "asn1",
            "key_version": version,
        });
        let SignatureData { signature } = self.call("sign", &key.name, Some(&request)).await?;
        STANDARD.decode(signature.rsplit(':').next().unwrap_or_default()).map_err(SignerError::bad_response)
    }

    pub(super) async fn keep_token(&self) {
        self.tokens.keep_alive(&self.client).await;
    }

    async fn public_keys(&self, name: &str) -> Result<BTreeMap<u64, Vec<u8>>, SignerError> {
        let KeyData { key_type, keys } = self.call("keys", name, None).await?;
        if !["ecdsa-p256", "ecdsa-p384"].contains(&key_type.as_str()) {
            let detail = format!("the key has the type {key_type}; use ecdsa-p256 or ecdsa-p384");
            return Err(SignerError::bad_response(detail));
        }
        let parse = |(version, key): (u64, Value)| {
            Ok((version, parse_public_key(key["public_key"].as_str().unwrap_or_default().as_bytes())?))
        };
        keys.into_iter().map(parse).collect()
    }

    async fn call<T: DeserializeOwned>(
        &self,
        endpoint: &str,
        name: &str,
        body: Option<&Value>,
    ) -> Result<T, SignerError> {
        let path = format!("{}/{endpoint}/{name}", self.mount);
        let token = self.tokens.current(&self.client).await?;
        let mut response = self.client.send(&path, Some(&token), body).await;
        if response.as_ref().is_err_and(VaultError::is_forbidden)
            && let Some(token) = self.tokens.replacement(&self.client, &token).await?
        {
            response = self.client.send(&path, Some(&token), body).await;
        }
        Ok(serde_json::from_slice::<Response<T>>(&response?).map_err(SignerError::bad_response)?.data)
    }

    fn versions(&self) -> MutexGuard<'_, HashMap<Vec<u8>, u64>> {
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Validates the address of a server, and returns it without a trailing slash.
pub fn parse_address(text: &str) -> Result<String, String> {
    let url: Url = parse_url(text.trim()).map_err(|error| error.to_string())?;
    if url.query().is_some() || url.fragment().is_some() || url.path().trim_end_matches('/').ends_with("/v1")
    {
        return Err("expected only the server's address, such as https://vault.example.com:8200".to_owned());
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Validates a mount or namespace, and returns it without the slashes around it.
pub fn parse_path(text: &str) -> Result<String, String> {
    let path = text.trim().trim_matches('/');
    let is_part = |part: &str| {
        !["", ".", ".."].contains(&part)
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    match path.split('/').all(is_part) {
        true => Ok(path.to_owned()),
        false => Err("expected a path of letters, digits and . _ - /".to_owned()),
    }
}
