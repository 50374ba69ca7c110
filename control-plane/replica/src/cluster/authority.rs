//! Loads the cluster authority.

use revoq_pki::signer::{ClusterAuthority, SealedKeySigner};
use revoq_rows::Reader;
use revoq_state::query;

use super::Cluster;
use crate::error::Error;

impl Cluster {
    /// Loads the cluster authority from its replicated rows.
    pub fn authority(&self, reader: &dyn Reader) -> Result<ClusterAuthority, Error> {
        let row = query::cluster(reader)?.ok_or_else(|| {
            Error::Unavailable("this replica has not caught up with the cluster yet".to_owned())
        })?;
        let authority = ClusterAuthority::open(SealedKeySigner::new(self.seal.clone()), &row)?;
        Ok(authority.with_renewals(query::authority_renewals(reader)?))
    }
}
