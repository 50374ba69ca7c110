//! Requests that come again because their answer was lost: what they ask for is done once.

use revoq_credentials::{Once, Operation, Outcome, query};

use super::Operations;
use crate::access::{Caller, Permit};
use crate::error::Error;

impl Operations {
    /// For one request, of which the caller says by a key whether it is the same as another. `request` is all that it says.
    pub(crate) fn once(&self, caller: &Caller, key: &str, request: &[u8]) -> Operations {
        // There may be a password in it: nobody is to guess that from the log.
        let hash = |purpose: &[u8], message: &[u8]| self.key_encryption_key.keyed_hash(purpose, message);
        // No caller's name has a space.
        let key = hash(b"revoq: keys of requests", format!("{caller} {key}").as_bytes());
        let once = Once { key, request: hash(b"revoq: requests", request) };
        Operations { once: Some(once), ..self.clone() }
    }

    /// For a change of its own, beside what the request asks for.
    pub(super) fn apart(&self) -> Operations {
        Operations { once: None, ..self.clone() }
    }

    /// What the request came to, if it was carried out before.
    pub(crate) async fn before(&self) -> Result<Option<Outcome>, Error> {
        let Some(once) = &self.once else { return Ok(None) };
        Ok(query::answered(&self.plane.read().await?, once, self.plane.clock.stamp())?)
    }

    /// Proposes what the request asks for.
    ///
    /// # Errors
    /// [`Error::Repeated`], where that was done before, be it a moment ago at another replica.
    pub(super) async fn fulfil(&self, permit: Permit<'_>, operation: Operation) -> Result<Outcome, Error> {
        let (revision, outcome) = Box::pin(self.propose(permit, operation, self.once)).await?;
        if outcome.revision != revision { Err(Error::Repeated(outcome)) } else { Ok(outcome) }
    }
}
