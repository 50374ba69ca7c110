//! Revokes renewed certificates once their successors have connected.

use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use revoq_credentials::Fingerprint;
use revoq_state::plan;

use super::{ACTOR, Cluster};
use crate::blocking::run_blocking;
use crate::error::Error;

/// The number of commands proposed concurrently, so that they share a commit.
const BATCH_SIZE: usize = 64;

impl Cluster {
    /// Supersedes the certificates that are replaced by these, which have just authenticated. Safe to repeat.
    /// A refusal is returned after all others have been superseded.
    #[boxed]
    pub async fn supersede_predecessors(&self, used: Vec<Fingerprint>) -> Result<(), Error> {
        let reader = self.state.read().await?;
        let due = run_blocking(move || {
            let each = used.iter().map(|fingerprint| plan::supersessions(&reader, fingerprint));
            Ok(each.collect::<Result<Vec<_>, _>>()?.concat())
        });
        let mut refusal = None;
        for batch in due.await?.chunks(BATCH_SIZE) {
            for proposed in
                join_all(batch.iter().map(|operation| self.propose(ACTOR, operation.clone()))).await
            {
                refusal = refusal.or(proposed?.err());
            }
        }
        refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }
}
