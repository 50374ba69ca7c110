//! The replica's own certificate, which can be replaced at run time.

use std::sync::Arc;

use parking_lot::Mutex;
use revoq_proto::client::Identity;
use revoq_proto::pem;

use crate::error::Error;

/// The identity that a replica presents on new connections. Its key never changes. Clones share their state.
#[derive(Clone, Debug)]
pub struct ReplicaIdentity(Arc<Mutex<CurrentIdentity>>);

#[derive(Debug)]
struct CurrentIdentity {
    identity: Identity,
    generation: u64,
}

impl ReplicaIdentity {
    pub fn new(identity: Identity) -> ReplicaIdentity {
        ReplicaIdentity(Arc::new(Mutex::new(CurrentIdentity { identity, generation: 0 })))
    }

    pub fn current(&self) -> Identity {
        self.0.lock().identity.clone()
    }

    /// Returns the current chain in DER, leaf first. It is never empty.
    pub fn chain(&self) -> Result<Vec<Vec<u8>>, Error> {
        let text = self.0.lock().identity.certificates_pem.clone();
        Ok(pem::decode_all("certificate.pem", pem::CERTIFICATE, &text)?)
    }

    /// Returns how often the chain was replaced.
    pub(crate) fn generation(&self) -> u64 {
        self.0.lock().generation
    }

    pub(crate) fn replace_chain(&self, certificates_pem: String) {
        let mut current = self.0.lock();
        current.identity.certificates_pem = certificates_pem;
        current.generation += 1;
    }
}
