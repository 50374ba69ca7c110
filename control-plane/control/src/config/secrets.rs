//! The shared secrets that a replica accepts.

use revoq_pki::AcceptedSecrets;
use revoq_proto::secret::{Secret, Sharers};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::state::data::DataDirectory;

use super::{Config, wrong};

impl Config {
    pub(crate) fn secrets(&self, sharers: Sharers) -> Option<AcceptedSecrets> {
        let (current, previous) = match sharers {
            Sharers::Replicas => (&self.secret, &self.previous_secret),
            Sharers::Brokers => (&self.broker_secret, &self.previous_broker_secret),
        };
        Some(AcceptedSecrets { current: current.clone()?, previous: previous.clone() })
    }

    /// Returns the secrets that may open backups and segments.
    pub(crate) fn backup_secrets(&self) -> Vec<Secret> {
        [&self.restore_secret, &self.previous_secret, &self.secret].into_iter().flatten().cloned().collect()
    }

    pub(crate) fn secret_digests(&self) -> v1::SecretDigests {
        let digests = |sharers| self.secrets(sharers).map_or_default(|secrets| secrets.digests());
        v1::SecretDigests { replicas: digests(Sharers::Replicas), brokers: digests(Sharers::Brokers) }
    }

    /// Refuses to create a data directory whose keys could not be encrypted. An existing replica keeps starting.
    pub fn require_secret(&self) -> Result<(), Error> {
        if self.secret.is_some() {
            return Ok(());
        }
        if DataDirectory::inspect(&self.data)?.member()?.is_some() {
            tracing::warn!("`secret` is not set, so this replica cannot encrypt its keys or take a backup");
            return Ok(());
        }
        let remedy = "required, because it encrypts the replica's keys; generate one with `openssl rand -hex 32`, and \
                      give it to every replica as REVOQ_CONTROL_SECRET";
        wrong("secret", "", remedy)
    }

    /// Refuses a join secret that would also admit replicas. A cluster that has one must be able to rotate it.
    pub(crate) fn check_new_cluster(&self) -> Result<(), Error> {
        let v1::SecretDigests { replicas, brokers } = self.secret_digests();
        if self.restore.is_none()
            && self.join.is_none()
            && brokers.iter().any(|digest| replicas.contains(digest))
        {
            let remedy = "must differ from `secret`, or every broker node could administer the cluster; generate \
                          another with `openssl rand -hex 32`";
            return wrong("broker_secret", "…", remedy);
        }
        Ok(())
    }

    pub(super) fn check_secrets(&self) -> Result<(), Error> {
        if self.restore.is_some() && self.backup_secrets().is_empty() {
            return wrong("secret", "", "required with restore; use the secret of the backed-up cluster");
        }
        if self.previous_secret.is_some() && self.secret.is_none() {
            return wrong("secret", "", "required with previous_secret; set it to the new secret");
        }
        if self.previous_broker_secret.is_some() && self.broker_secret.is_none() {
            return wrong(
                "broker_secret",
                "",
                "required with previous_broker_secret; set it to the new secret",
            );
        }
        Ok(())
    }
}

/// Parses a secret that is set only temporarily. Empty text unsets it, because Compose passes an unset variable
/// as an empty one.
pub(super) fn temporary(text: &str) -> Result<Option<Secret>, String> {
    if text.trim().is_empty() { Ok(None) } else { Secret::parse(text).map(Some) }
}
