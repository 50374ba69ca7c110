//! Registration on first use: applies the rules of external authorities to certificates that are not
//! registered when their device first connects.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_consensus::StateReader;
use revoq_credentials::{
    AuthorityView, DeviceName, Fingerprint, Millis, NewCertificate, NotTaken, Operation, Refusal, Taken,
    TenantName, UnregisteredCertificate, query, x509,
};
use revoq_pki::signer::device;
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use tracing::info;

use super::{AdminOperations, changed};
use crate::access::AuthorizationProof;

/// A certificate whose registration on first use was refused.
pub(crate) struct RejectedFirstUseCertificate {
    /// A human-readable reason.
    pub(crate) why: String,
    /// The device that the certificate would belong to, if known.
    pub(crate) device: Option<(TenantName, DeviceName)>,
}

/// The authority whose rule accepts a certificate, and the registration that the rule derives from it.
struct FirstUseRuleMatch {
    by: AuthorityView,
    device: DeviceName,
    taken: Taken,
    intermediates: Vec<Vec<u8>>,
}

impl AdminOperations {
    /// Sets the first-use rule of an external authority. With `None`, its certificates must be registered
    /// explicitly.
    pub(super) async fn set_first_use(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetFirstUseRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let (tenant, authority) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let first_use = request.first_use.map(TryInto::try_into).transpose()?;
        let permit = self.access.permit_in(caller, AdminAction::SetFirstUse, &tenant)?;
        let reader = self.read(permit).await?;
        let before = query::authority(&reader, &tenant, &authority)?;
        let before = before
            .ok_or_else(|| Error::NotFound { what: "authority", value: format!("{tenant}/{authority}") })?;
        // A no-op does not require the feature.
        if before.first_use == first_use {
            return Ok(v1::ChangeResponse { revision: reader.applied(), warnings: Vec::new() });
        }
        drop(reader);
        let operation = Operation::SetFirstUse { tenant, authority, first_use };
        self.change_idempotently(permit, operation).await.map(changed)
    }

    /// Registers a certificate that is unknown to a broker node, if the rule of an external authority accepts
    /// it, or if this cluster issued it.
    ///
    /// Verifies the chain itself. Returns `None` if the certificate is now registered, whether by this call
    /// or another.
    pub(crate) async fn register_on_first_use(
        &self,
        caller: &AuthenticatedCaller,
        newcomer: UnregisteredCertificate,
    ) -> Result<Option<RejectedFirstUseCertificate>, Error> {
        let permit = AuthorizationProof::node(caller);
        let reader = self.read(permit).await?;
        if let Some(issued) = device::describe_issued(&reader, &newcomer.leaf)? {
            return self.record_issued(permit, &reader, issued).await;
        }
        if query::certificate_by_fingerprint(&reader, &Fingerprint::of(&newcomer.leaf))?.is_some() {
            return Ok(None);
        }
        let now = self.now();
        let evaluated = run_blocking(move || Ok((match_first_use_rule(&reader, &newcomer, now)?, newcomer)));
        let (matched, newcomer) = evaluated.await?;
        match matched {
            Ok(matched) => {
                let device = Some((matched.by.tenant.clone(), matched.device.clone()));
                let refusal = self.register_matched(permit, matched, newcomer.leaf).await?;
                Ok(refusal.map(|refusal| RejectedFirstUseCertificate { why: refusal.to_string(), device }))
            }
            Err(not_taken) => {
                Ok(Some(RejectedFirstUseCertificate { why: not_taken.to_string(), device: None }))
            }
        }
    }

    /// Records an issued certificate whose row a recovery may have lost.
    async fn record_issued(
        &self,
        permit: AuthorizationProof<'_>,
        reader: &StateReader,
        issued: NewCertificate,
    ) -> Result<Option<RejectedFirstUseCertificate>, Error> {
        let device = Some((issued.tenant.clone(), issued.device.clone()));
        if query::restored(reader)?.is_some() || !query::has_format_4(reader)? {
            return Err(Error::Unavailable("the cluster is being restored or upgraded".to_owned()));
        }
        let operation = Operation::RecordCertificate { certificate: Box::new(issued) };
        match self.dry_run_operation(reader, permit, operation.clone())?.result {
            Err(refusal) => Ok(Some(RejectedFirstUseCertificate { why: refusal.to_string(), device })),
            Ok(outcome) if outcome.changed == 0 => Ok(None),
            Ok(_) => self.change(permit, operation).await.map(|_| None),
        }
    }

    async fn register_matched(
        &self,
        permit: AuthorizationProof<'_>,
        matched: FirstUseRuleMatch,
        leaf: Vec<u8>,
    ) -> Result<Option<Refusal>, Error> {
        let FirstUseRuleMatch { by: AuthorityView { tenant, name, .. }, device, taken, intermediates } =
            matched;
        let (nearest, mut registration) =
            match self.place_certificate(permit, &tenant, &leaf, intermediates).await {
                Ok(placed) => (placed.authority, placed.registration),
                Err(Error::Refused(refusal)) => return Ok(Some(refusal)),
                Err(error) => return Err(error),
            };
        registration.authorities.extend(nearest);
        registration.authorities.retain(|above| *above != name);
        let needs_approval = taken.needs_approval;
        let mut new = device::describe(tenant, device, Some(name), leaf)?;
        (new.registration, new.taken) = (Some(registration), Some(taken));
        let (id, whose) = (new.id, format!("{}/{}", new.tenant, new.device));
        let operation = Operation::AddCertificate { certificate: Box::new(new) };
        // Rejected devices retry indefinitely, so a dry run comes first to keep them from filling the log.
        let reader = self.read(permit).await?;
        if let Err(refusal) = self.dry_run_operation(&reader, permit, operation.clone())?.result {
            return Ok(Some(refusal));
        }
        drop(reader);
        match self.change(permit, operation).await {
            Ok(_) => self.link_certificate(permit, id).await?,
            Err(Error::Refused(refusal)) => return Ok(Some(refusal)),
            Err(error) => return Err(error),
        }
        if needs_approval {
            let approve = format!("revoqctl certificate reactivate {id}");
            info!(device = whose, approve, "a new certificate is awaiting approval");
        }
        Ok(None)
    }
}

fn match_first_use_rule(
    reader: &dyn Reader,
    newcomer: &UnregisteredCertificate,
    now: Millis,
) -> Result<Result<FirstUseRuleMatch, NotTaken>, ReadError> {
    let authorities = query::external_authorities(reader)?;
    let described = authorities.registering_authority(newcomer, now).and_then(|by| {
        let rule = by.first_use.as_ref().ok_or(NotTaken::NotRegistered)?;
        let (device, labels) = rule.describe(&newcomer.leaf)?;
        let twin = x509::twin(&newcomer.leaf).map(|twin| Fingerprint::of(&twin));
        let taken = Taken { needs_approval: rule.needs_approval(), labels, twin };
        let intermediates = authorities.verifiable_intermediates(newcomer);
        Ok(FirstUseRuleMatch { by: by.clone(), device, taken, intermediates })
    });
    Ok(described)
}
