//! Publishes the status of issued certificates as CRLs and through OCSP.
//!
//! Every response follows a linearizable read, so it includes each change that was committed before the request.
//! Only signatures are cached.
//!
//! An external key signs each edition of its CRL once, and the signature is replicated. Its OCSP responses come from a
//! delegated responder. The leader does both in the background, so requests add nothing to the signer's work.

mod cache;
mod crls;
mod external_keys;
mod ocsp;

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use parking_lot::Mutex;
use revoq_consensus::StateReader;
use revoq_credentials::{Authority, AuthorityName, Feature, TenantName};
use revoq_replica::Error;
use revoq_replica::cluster::{ACTOR, Cluster};
use revoq_replica::locks::KeyedLocks;
use revoq_replica::plane::ControlPlane;
use revoq_replica::tasks::Tasks;
use revoq_state::admission::publication;
use revoq_state::{Operation, query};
use tokio::time::timeout;

use cache::SizedCache;
pub use crls::SignedCrl;

/// How long a request waits for a quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the cache of signed CRLs. The least recently used is signed again.
const CRL_CACHE_BYTES_MAX: usize = 64 << 20; // limit: publication
/// The size of the cache of signed OCSP responses.
const OCSP_CACHE_BYTES_MAX: usize = 4 << 20; // limit: publication

/// The tenant and name of an issuing authority.
pub type AuthorityId = (TenantName, AuthorityName);

/// Signs CRLs and OCSP responses.
pub struct StatusPublisher {
    cluster: Arc<Cluster>,
    tasks: Tasks,
    /// Held while the entries of a CRL are read, and during the pause that follows.
    reading: Arc<tokio::sync::Mutex<()>>,
    /// Held until an authority's CRL is signed and committed.
    building: KeyedLocks<AuthorityId>,
    crls: Mutex<SizedCache<AuthorityId, SignedCrl>>,
    responses: Mutex<SizedCache<ocsp::ResponseKey, Bytes>>,
}

impl StatusPublisher {
    pub(crate) fn start(plane: &ControlPlane) -> Arc<StatusPublisher> {
        let publisher = Arc::new(StatusPublisher {
            cluster: plane.cluster.clone(),
            tasks: plane.tasks.clone(),
            reading: Arc::default(),
            building: KeyedLocks::default(),
            crls: Mutex::new(SizedCache::new(CRL_CACHE_BYTES_MAX)),
            responses: Mutex::new(SizedCache::new(OCSP_CACHE_BYTES_MAX)),
        });
        plane.tasks.spawn(publisher.clone().sign_ahead());
        publisher
    }

    /// Makes the cluster record the times of denials. Fails while a node does not support that.
    #[boxed]
    pub async fn enable(&self) -> Result<(), Error> {
        let feature = Feature::PublishedRevocation;
        if !self.cluster.state.is_in_use(feature) {
            self.cluster.propose(ACTOR, Operation::UseFeature { name: feature.name().to_owned() }).await??;
        }
        Ok(())
    }

    async fn read(&self, (tenant, name): &AuthorityId) -> Result<(StateReader, Authority), Error> {
        let state = &self.cluster.state;
        let reader = timeout(READ_TIMEOUT, state.read()).await;
        let reader = reader.map_err(|_| Error::Unavailable("the replicas have no quorum".to_owned()))??;
        if publication::is_incomplete(&reader, state.clock.now())? {
            let text = "revocations may be missing until the audit log is replayed or the clock is corrected";
            return Err(Error::Precondition(text.to_owned()));
        }
        match query::authority(&reader, tenant, name)? {
            Some(authority) if authority.sealed_key.is_some() => Ok((reader, authority)),
            _ => Err(Error::NotFound { what: "issuing authority".into(), value: format!("{tenant}/{name}") }),
        }
    }
}
