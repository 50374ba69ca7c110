//! Registration on first use: applies the rules of external authorities to certificates that are not
//! registered when their device first connects.

use revoq_credentials::{
    AuthorityName, AuthorityView, DeviceName, Fingerprint, FirstUse, Millis, Newcomer, NotTaken, Operation,
    Refusal, Revision, Taken, TenantName, query, x509,
};
use revoq_rows::{ReadError, Reader};
use tracing::info;

use super::Operations;
use crate::access::{Action, Caller, Permit, Reach};
use crate::blocking::off_the_workers;
use crate::error::Error;
use crate::signer::device;

/// A certificate whose registration on first use was refused.
pub(crate) struct RefusedNewcomer {
    /// A human-readable reason.
    pub(crate) why: String,
    /// The device that the certificate would belong to, if known.
    pub(crate) device: Option<(TenantName, DeviceName)>,
}

/// The authority whose rule accepts a certificate, and the registration that the rule derives from it.
struct Made {
    by: AuthorityView,
    device: DeviceName,
    taken: Taken,
}

impl Operations {
    /// Sets the first-use rule of an external authority. With `None`, its certificates must be registered
    /// explicitly.
    pub(crate) async fn set_first_use(
        &self,
        caller: &Caller,
        tenant: TenantName,
        authority: AuthorityName,
        first_use: Option<FirstUse>,
    ) -> Result<Revision, Error> {
        let permit = self.access.permit(caller, Action::SetFirstUse, Reach::Tenant(&tenant))?;
        let reader = self.read(permit).await?;
        let before = query::authority(&reader, &tenant, &authority)?;
        let before = before
            .ok_or_else(|| Error::NotFound { what: "authority", value: format!("{tenant}/{authority}") })?;
        // A no-op does not require the feature.
        if before.first_use == first_use {
            return Ok(Revision(reader.applied()));
        }
        drop(reader);
        let operation = Operation::SetFirstUse { tenant, authority, first_use };
        Ok(self.fulfil(permit, operation).await?.revision)
    }

    /// Registers a certificate that is unknown to a broker node, if the rule of an external authority accepts
    /// it.
    ///
    /// Verifies the chain itself. Returns `None` if the certificate is now registered, whether by this call
    /// or another.
    pub(crate) async fn register_newcomer(
        &self,
        caller: &Caller,
        newcomer: Newcomer,
    ) -> Result<Option<RefusedNewcomer>, Error> {
        let permit = Permit::node(caller);
        let reader = self.read(permit).await?;
        if query::certificate_by_fingerprint(&reader, &Fingerprint::of(&newcomer.leaf))?.is_some() {
            return Ok(None);
        }
        let now = self.now();
        let judged = off_the_workers(move || Ok((make(&reader, &newcomer, now)?, newcomer)));
        let (made, newcomer) = judged.await?;
        match made {
            Ok(made) => {
                let device = Some((made.by.tenant.clone(), made.device.clone()));
                let refusal = self.register_made(permit, made, newcomer).await?;
                Ok(refusal.map(|refusal| RefusedNewcomer { why: refusal.to_string(), device }))
            }
            Err(not_taken) => Ok(Some(RefusedNewcomer { why: not_taken.to_string(), device: None })),
        }
    }

    async fn register_made(
        &self,
        permit: Permit<'_>,
        made: Made,
        newcomer: Newcomer,
    ) -> Result<Option<Refusal>, Error> {
        let Made { by: AuthorityView { tenant, name, .. }, device, taken } = made;
        let Newcomer { leaf, intermediates } = newcomer;
        let (nearest, mut registration) = match self.place(permit, &tenant, &leaf, intermediates).await {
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
        if let Err(refusal) = self.rehearse(&reader, permit, operation.clone())?.result {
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

fn make(reader: &dyn Reader, newcomer: &Newcomer, now: Millis) -> Result<Result<Made, NotTaken>, ReadError> {
    let authorities = query::external_authorities(reader)?;
    let described = authorities.taker(newcomer, now).and_then(|by| {
        let rule = by.first_use.as_ref().ok_or(NotTaken::NotRegistered)?;
        let (device, labels) = rule.describe(&newcomer.leaf)?;
        let twin = x509::twin(&newcomer.leaf).map(|twin| Fingerprint::of(&twin));
        let taken = Taken { needs_approval: rule.needs_approval(), labels, twin };
        Ok(Made { by: by.clone(), device, taken })
    });
    Ok(described)
}
