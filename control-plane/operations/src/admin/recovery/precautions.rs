//! Precautionary suspension of restored certificates that a denial may apply to but cannot select, because
//! their issuer is unknown; see [`plan::precautions`].

use futures_util::future::try_join_all;
use revoq_credentials::{Certificate, Refusal, Selector, Transition};
use revoq_replica::Error;
use revoq_state::{Operation, plan};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;
use crate::admin::cluster::warnings::format_truncated_list;

/// The number of suspensions proposed concurrently, so that they share a commit.
const SUSPENSION_BATCH_SIZE: usize = 64;

/// Explains a precautionary suspension and how to resolve it.
pub(crate) const REMEDY: &str = "restored from an audit entry that does not name its issuer, so it may be affected and is \
                                 suspended: register it again, then reactivate or revoke it";

impl AdminOperations {
    /// Suspends the possibly affected certificates, unless this is a dry run, and returns a warning that
    /// names their devices.
    pub(crate) async fn precautions_warning(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
        dry_run: bool,
    ) -> Result<Option<String>, Error> {
        // Other selectors name their credentials exactly, and need not wait for another read.
        if let Operation::Transition { selector, .. } = operation
            && !matches!(
                selector,
                Selector::Authority { .. } | Selector::IssuedBefore { .. } | Selector::Label { .. }
            )
        {
            return Ok(None);
        }
        let certificates = match dry_run {
            true => plan::precautions(&self.read(permit).await?, operation)?,
            false => self.suspend_possibly_affected(permit, operation).await?,
        };
        let devices = format_truncated_list(certificates.iter().map(|certificate| &certificate.device));
        Ok((!certificates.is_empty())
            .then(|| format!("a certificate of each of the devices {devices} was {REMEDY}")))
    }

    /// Suspends and returns the certificates that `operation` may affect.
    pub(crate) async fn suspend_possibly_affected(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
    ) -> Result<Vec<Certificate>, Error> {
        let certificates = plan::precautions(&self.read(permit).await?, operation)?;
        for batch in certificates.chunks(SUSPENSION_BATCH_SIZE) {
            try_join_all(batch.iter().map(|certificate| self.suspend_as_precaution(permit, certificate)))
                .await?;
        }
        Ok(certificates)
    }

    async fn suspend_as_precaution(
        &self,
        permit: AuthorizationProof<'_>,
        certificate: &Certificate,
    ) -> Result<(), Error> {
        let selector = Selector::Id(certificate.id);
        let comment = "precaution: its issuer is unknown".to_owned();
        match self
            .change(permit, Operation::Transition { selector, transition: Transition::Suspend, comment })
            .await
        {
            Ok(_) | Err(Error::Refused(Refusal::Illegal { .. } | Refusal::NotFound { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
