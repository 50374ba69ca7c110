//! Driver: checks the external keys, so that a failure is reported before anything needs a signature.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use revoq_pki::signer::{AuthorityPublicKey, ContentDigest};
use revoq_state::authorities::ExternalKey;
use revoq_state::query;
use tokio::time::sleep;

use super::{AuthoritySigner, SIGNATURES_MAX, SignerError, within_timeout};

const INTERVAL: Duration = Duration::from_secs(10);
/// The interval for keys that have failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl AuthoritySigner {
    /// Never returns, except in a drill.
    pub(crate) async fn run(self: Arc<Self>) {
        // A replica that joins learns only with the state whether the cluster is a drill.
        while !self.state.stale_read().is_ok_and(|state| matches!(query::cluster(&state), Ok(Some(_)))) {
            sleep(RETRY_INTERVAL).await;
        }
        if self.state.is_drill() {
            return;
        }
        let credentials = async {
            if let Some(external) = &self.external {
                external.keep_credentials().await;
            }
        };
        tokio::join!(credentials, self.find_keys(), self.retry_failed_keys());
    }

    /// Reads only public keys, because a signature may cost money or need an explanation in an audit.
    async fn find_keys(&self) {
        loop {
            let find = |key: ExternalKey| async move {
                if self.problem(&key).is_ok()
                    && let Err(error) = self.find(&key).await
                {
                    self.report(&key, Err(error));
                }
            };
            futures_util::stream::iter(self.keys_in_use()).for_each_concurrent(SIGNATURES_MAX, find).await;
            sleep(INTERVAL).await;
        }
    }

    /// Only a signature shows that a key works again.
    async fn retry_failed_keys(&self) {
        loop {
            let keys = self.keys_in_use();
            self.problems.lock().retain(|spki, _| keys.iter().any(|key| key.spki == *spki));
            let retry = |key: ExternalKey| async move {
                if self.problem(&key).is_err() {
                    self.report(&key, self.try_signing(&key).await);
                }
            };
            futures_util::stream::iter(keys).for_each_concurrent(SIGNATURES_MAX, retry).await;
            if self.problems.lock().is_empty() {
                self.failed.notified().await;
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn find(&self, key: &ExternalKey) -> Result<(), SignerError> {
        within_timeout(self.external()?.find(key)).await
    }

    async fn try_signing(&self, key: &ExternalKey) -> Result<(), SignerError> {
        self.find(key).await?;
        let public = AuthorityPublicKey::from_spki(&key.spki);
        let public = public.ok_or_else(|| SignerError::bad_response("the stored public key is damaged"))?;
        self.request(key, &ContentDigest::probe(public)).await.map(drop)
    }
}
