//! Signs with the keys of device authorities, which are sealed in the state or held by an external signer.
//!
//! Only issuing and the publication of revocations call this, and they hold no reader or shared lock meanwhile. Once a
//! key has failed, requests for it fail at once, until the `probe` succeeds with it.

mod probe;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;
use revoq_credentials::{Authority, AuthorityName, Millis, TenantName};
use revoq_integrations::signer::check_key_name;
pub use revoq_integrations::signer::{ExternalSigner, SignerError, TransitConfig, parse_address, parse_path};
use revoq_pki::signer::{AuthorityPublicKey, ContentDigest, SealedKeySigner, sealed_key};
use revoq_rows::Reader;
use revoq_state::authorities::{AuthorityRequest, ExternalKey};
use revoq_state::query;
use revoq_state::recovery::restore_options;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::counts::LimitKind;
use crate::error::{Error, STOPPED};
use crate::slots::SharedSlots;
use crate::state::{CredentialState, DRILL};
use crate::tasks::Tasks;

/// The most signatures that a replica requests from its signer at once.
const SIGNATURES_MAX: usize = 8; // limit: signer
/// The most requests that wait for the signer on a replica. Further ones fail with `unavailable`.
const SIGNATURES_WAITING_MAX: usize = 512; // limit: signer
/// How long a request may wait for its turn, and how long the signer may then take.
const SIGNER_TIMEOUT: Duration = Duration::from_secs(10); // limit: signer

/// The private key of an authority.
pub struct AuthorityKey {
    tenant: TenantName,
    authority: AuthorityName,
    location: KeyLocation,
}

enum KeyLocation {
    Sealed(Vec<u8>),
    External(ExternalKey),
}

impl AuthorityKey {
    /// Fails for a trusted external authority.
    pub fn of(reader: &dyn Reader, authority: &Authority) -> Result<AuthorityKey, Error> {
        AuthorityKey::find(reader, &authority.tenant, &authority.name, sealed_key(authority)?)
    }

    pub fn of_request(reader: &dyn Reader, request: &AuthorityRequest) -> Result<AuthorityKey, Error> {
        AuthorityKey::find(reader, &request.tenant, &request.name, &request.sealed_key)
    }

    fn find(
        reader: &dyn Reader,
        tenant: &TenantName,
        name: &AuthorityName,
        sealed: &[u8],
    ) -> Result<AuthorityKey, Error> {
        let location = match query::external_key(reader, tenant, name)? {
            Some(row) => KeyLocation::External(row.key),
            None => KeyLocation::Sealed(sealed.to_vec()),
        };
        Ok(AuthorityKey { tenant: tenant.clone(), authority: name.clone(), location })
    }
}

/// The key for a new authority.
pub struct NewAuthorityKey {
    pub public: AuthorityPublicKey,
    /// The value for [`Authority::sealed_key`].
    pub sealed: Vec<u8>,
    pub external: Option<ExternalKey>,
}

/// The only holder of this replica's external signer.
pub struct AuthoritySigner {
    state: Arc<CredentialState>,
    pub sealed: SealedKeySigner,
    external: Option<ExternalSigner>,
    tasks: Tasks,
    running: SharedSlots,
    waiting: SharedSlots,
    /// Why each external key last failed, by its public key.
    problems: Mutex<BTreeMap<Vec<u8>, SignerError>>,
    /// Wakes the probe.
    failed: Notify,
}

impl AuthoritySigner {
    pub(crate) fn new(
        state: Arc<CredentialState>,
        sealed: SealedKeySigner,
        external: Option<ExternalSigner>,
        tasks: Tasks,
    ) -> AuthoritySigner {
        AuthoritySigner {
            state,
            sealed,
            external,
            tasks,
            running: SharedSlots::beside_cluster(SIGNATURES_MAX),
            waiting: SharedSlots::beside_cluster(SIGNATURES_WAITING_MAX),
            problems: Mutex::default(),
            failed: Notify::new(),
        }
    }

    /// In a drill, refuses to issue with a key that was created at this time, if production has it too.
    pub fn check_drill(&self, reader: &dyn Reader, created: Millis) -> Result<(), Error> {
        if restore_options::is_drill(reader)?
            && !query::follows_recoveries(reader, created, self.state.clock.now())?
        {
            let text = "this cluster is a drill, and production would accept the certificates of a restored authority; \
                        create another with `revoqctl authority create`, and name it with --authority";
            return Err(Error::Precondition(text.to_owned()));
        }
        Ok(())
    }

    /// Generates a key, or finds the one that the signer has under this name.
    #[boxed]
    pub async fn new_key(&self, name: Option<String>) -> Result<NewAuthorityKey, Error> {
        let generated = self.sealed.new_key()?;
        let Some(name) = name else {
            return Ok(NewAuthorityKey {
                public: generated.public,
                sealed: generated.sealed,
                external: None,
            });
        };
        check_key_name(&name)?;
        self.refuse_in_drill()?;
        let found = async { within_timeout(self.external()?.public_key(&name)).await };
        let spki = found.await.map_err(|error| unusable(&name, &error))?;
        let public = AuthorityPublicKey::from_spki(&spki).ok_or_else(|| {
            Error::invalid("key", &name, "its public key must be P-256 or P-384, with a named curve")
        })?;
        Ok(NewAuthorityKey { public, sealed: generated.sealed, external: Some(ExternalKey { name, spki }) })
    }

    /// Signs for a cluster administrator, who gets the signer's own error.
    #[boxed]
    pub async fn sign_with_new(
        &self,
        key: &NewAuthorityKey,
        digest: &ContentDigest,
    ) -> Result<Vec<u8>, Error> {
        match &key.external {
            Some(external) => {
                self.request(external, digest).await.map_err(|error| unusable(&external.name, &error))
            }
            None => Ok(self.sealed.signature(&key.sealed, digest)?),
        }
    }

    /// Returns a signature in DER. That of an external signer is verified.
    #[boxed]
    pub async fn sign<'a>(
        self: &'a Arc<Self>,
        key: &'a AuthorityKey,
        digest: &'a ContentDigest,
    ) -> Result<Vec<u8>, Error> {
        let external = match &key.location {
            KeyLocation::Sealed(sealed) => return Ok(self.sealed.signature(sealed, digest)?),
            KeyLocation::External(external) => external.clone(),
        };
        self.refuse_in_drill()?;
        let unavailable = |why: &str| {
            let AuthorityKey { tenant, authority, .. } = key;
            Error::Unavailable(format!("authority {tenant}/{authority} cannot sign, because {why}"))
        };
        let busy = || {
            self.state.counts.limit(LimitKind::Signatures, 1);
            unavailable("the signer is at its limit; try again, with fewer requests at once")
        };
        let failed = |error: SignerError| {
            if error.is_busy {
                return busy();
            }
            unavailable(&format!(
                "{}; `revoqctl cluster status` shows a cluster administrator why",
                error.summary
            ))
        };
        self.problem(&external).map_err(failed)?;
        let waiting = self.waiting.try_acquire(Some(key.tenant.clone()), 1).ok_or_else(busy)?;
        let turn = timeout(SIGNER_TIMEOUT, self.running.acquire(Some(key.tenant.clone()), 1)).await;
        drop(waiting);
        self.problem(&external).map_err(failed)?;
        let turn = turn.map_err(|_| busy())?;
        // The request outlives a caller that gives up, so that a signer that hangs is noticed.
        let (sender, signed) = oneshot::channel();
        let signer = Arc::clone(self);
        let digest = digest.clone();
        self.tasks.spawn(async move {
            let signature = signer.request(&external, &digest).await;
            if let Err(error) = &signature {
                signer.report(&external, Err(error.clone()));
            }
            drop(turn);
            _ = sender.send(signature);
        });
        signed.await.map_err(|_| Error::Unavailable(STOPPED.to_owned()))?.map_err(failed)
    }

    /// Returns why this replica cannot use an external key, by the name of the key.
    pub fn problems(&self) -> BTreeMap<String, String> {
        let described = |key: ExternalKey| Some((key.name.clone(), self.problem(&key).err()?.to_string()));
        self.keys_in_use().into_iter().filter_map(described).collect()
    }

    /// The keys of the authorities and requests that may still sign.
    fn keys_in_use(&self) -> Vec<ExternalKey> {
        let Ok(reader) = self.state.stale_read() else { return Vec::new() };
        let mut rows = query::external_keys(&reader).unwrap_or_default();
        rows.retain(|row| {
            let authority = query::authority(&reader, &row.tenant, &row.authority).ok().flatten();
            authority.is_none_or(|authority| self.state.clock.now() <= authority.not_after)
        });
        rows.into_iter().map(|row| row.key).collect()
    }

    async fn request(&self, key: &ExternalKey, digest: &ContentDigest) -> Result<Vec<u8>, SignerError> {
        let signature = within_timeout(self.external()?.sign(key, digest.bytes())).await?;
        if !digest.is_signed_by(&signature) {
            let detail =
                "the signature is not valid; it must be the key's ECDSA signature of the digest, in DER";
            return Err(SignerError::bad_response(detail));
        }
        Ok(signature)
    }

    fn external(&self) -> Result<&ExternalSigner, SignerError> {
        let detail = "set `signer.vault` or `signer.command` in its configuration";
        self.external.as_ref().ok_or_else(|| SignerError::new("the replica has no signer", detail))
    }

    fn refuse_in_drill(&self) -> Result<(), Error> {
        if self.state.is_drill() { Err(Error::Precondition(DRILL.to_owned())) } else { Ok(()) }
    }

    fn problem(&self, key: &ExternalKey) -> Result<(), SignerError> {
        self.problems.lock().get(&key.spki).cloned().map_or(Ok(()), Err)
    }

    fn report(&self, key: &ExternalKey, result: Result<(), SignerError>) {
        let mut problems = self.problems.lock();
        match result {
            Ok(()) if problems.remove(&key.spki).is_some() => info!(key = key.name, "the signer works again"),
            // A burst of requests must not stop the ones that the signer still has room for.
            Err(error) if error.is_busy => {}
            Err(error) if problems.insert(key.spki.clone(), error.clone()).is_none() => {
                warn!(key = key.name, %error, "cannot sign with an external key, so its authority issues nothing");
                self.failed.notify_one();
            }
            _ => {}
        }
    }
}

async fn within_timeout<T>(request: impl Future<Output = Result<T, SignerError>>) -> Result<T, SignerError> {
    let hangs = |_| SignerError::new("the signer does not respond", format!("waited {SIGNER_TIMEOUT:?}"));
    timeout(SIGNER_TIMEOUT, request).await.map_err(hangs)?
}

fn unusable(name: &str, error: &SignerError) -> Error {
    Error::Precondition(format!("cannot use the key `{name}`: {error}"))
}
