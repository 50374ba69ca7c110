//! Proposes the steps of a rotation.

use async_recursion::async_recursion as boxed;
use revoq_credentials::{NodeKind, Revision};
use revoq_pki::signer::ClusterAuthority;
use revoq_pki::{KeyEncryptionKey, Seal as _, SealingKey, fresh_ticket_keys};
use revoq_proto::v1;
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealedTable, SealedValue, SealingKeyId};
use revoq_state::{Operation, plan, query};

use crate::blocking::run_blocking;
use crate::cluster::{ACTOR, Cluster};
use crate::error::Error;

/// The number of values in one command, which is small enough not to delay a revocation.
const RESEAL_BATCH: usize = 256;
/// The size of the values in one command, which contains each of them twice.
const RESEAL_BATCH_BYTES: usize = 256 * 1024;

impl Cluster {
    /// Replaces the key-encryption key. If this is interrupted after the activation, the leader finishes it.
    #[boxed]
    pub async fn rotate_key(&self, actor: &str) -> Result<v1::ChangeResponse, Error> {
        self.finish_key_rotation().await?;
        let id = SealingKeyId(self.propose_rotation_step(actor, KeyRotationStep::Begin).await?.0);
        let key = SealingKey { id, key: KeyEncryptionKey::generate()?.into() };
        let holders = self.distribute_key(&key).await?;
        let mut warnings = self.check_key_holders(&holders)?;
        let cluster = query::cluster(&self.state.read().await?)?;
        let cluster = cluster.ok_or_else(|| Error::corrupt("the state", "it has no cluster"))?;
        let activate = KeyRotationStep::Activate {
            ticket_keys: fresh_ticket_keys(&key, None)?,
            cluster_authority: ClusterAuthority::reseal(&cluster, self.seal.as_ref(), &key)?,
        };
        let revision = self.propose_rotation_step(actor, activate).await?.0;
        if let Err(error) = self.finish_key_rotation().await {
            warnings.push(format!(
                "the previous key is still in use: {error}. The leader keeps trying; see `revoqctl cluster keys`"
            ));
        }
        Ok(v1::ChangeResponse { revision, warnings })
    }

    /// Checks that the key is as durable as a committed entry. Returns a warning for each replica without it.
    fn check_key_holders(&self, holders: &[u64]) -> Result<Vec<String>, Error> {
        let mut lacking = query::nodes(&self.state.stale_read()?)?;
        lacking.retain(|node| node.kind == NodeKind::Replica && !holders.contains(&node.id.0));
        let lacking: Vec<_> = lacking.iter().map(|node| node.name.as_str()).collect();
        let mut voters = self.state.group.status().members;
        voters.retain(|member| member.voter);
        if voters.iter().filter(|voter| holders.contains(&voter.node)).count() <= voters.len() / 2 {
            return Err(Error::Unavailable(format!(
                "the key was not rotated: a majority of the replicas must store the new key, and {} did not; \
                 check `revoqctl cluster status`",
                lacking.join(", ")
            )));
        }
        let warning =
            |name| format!("{name} did not confirm the new key, and will fetch it from another replica");
        Ok(lacking.iter().map(warning).collect())
    }

    /// Reseals every value that has the previous key, and then releases that key. Replicas may run this
    /// concurrently.
    pub(super) async fn finish_key_rotation(&self) -> Result<(), Error> {
        loop {
            let reader = self.state.read().await?;
            let keys = query::sealing_keys(&reader)?;
            if keys.previous.is_none() {
                return Ok(());
            }
            // A sealed key can move between rows, so only a pass that finds nothing is conclusive.
            let values = run_blocking(move || Ok(plan::values_to_reseal(&reader)?)).await?;
            if values.is_empty() {
                return self
                    .propose_rotation_step(ACTOR, KeyRotationStep::Finish(keys.current))
                    .await
                    .map(drop);
            }
            let largest = values.iter().map(|value| value.sealed.len()).fold(1, usize::max);
            for batch in values.chunks((RESEAL_BATCH_BYTES / largest).clamp(1, RESEAL_BATCH)) {
                self.propose_rotation_step(ACTOR, self.reseal(batch)?).await?;
            }
        }
    }

    fn reseal(&self, values: &[SealedValue]) -> Result<KeyRotationStep, Error> {
        let resealed = values.iter().map(|value| {
            let plain = self.seal.open(&value.sealed).map_err(|error| match error {
                revoq_pki::Error::Sealed if value.table == SealedTable::Webhooks => {
                    Error::Precondition(format!(
                        "the secret or header of webhook {}/{} cannot be decrypted; replace both",
                        value.tenant, value.name
                    ))
                }
                revoq_pki::Error::Sealed if value.table == SealedTable::SsoProvider => Error::Precondition(
                    "the client secret cannot be decrypted; repeat `revoqctl sso configure`".to_owned(),
                ),
                revoq_pki::Error::Sealed if value.table == SealedTable::JwtIssuers => {
                    Error::Precondition(format!(
                        "a secret or header of JWT issuer {}/{} cannot be decrypted; replace it",
                        value.tenant, value.name
                    ))
                }
                revoq_pki::Error::Sealed if value.table == SealedTable::Bridges => {
                    Error::Precondition(format!(
                        "a secret of bridge {}/{} cannot be decrypted; replace its password and key",
                        value.tenant, value.name
                    ))
                }
                revoq_pki::Error::Sealed => Error::Precondition(format!(
                    "the key of authority {}/{} cannot be decrypted; replace and delete that authority",
                    value.tenant, value.name
                )),
                error => error.into(),
            })?;
            Ok((value.clone(), self.seal.seal(&plain)?.into()))
        });
        resealed.collect::<Result<_, Error>>().map(KeyRotationStep::Reseal)
    }

    async fn propose_rotation_step(&self, actor: &str, step: KeyRotationStep) -> Result<Revision, Error> {
        Ok(self.propose(actor, Operation::RotateKey { step }).await??.revision)
    }
}
