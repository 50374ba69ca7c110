//! The rules by which external authorities register certificates on first use.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Authority, FirstUse, Template};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::cluster::epoch;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::revocation::doubts::issuer_warnings;
use crate::admin::{AdminOperations, changed};

const NEW_TEMPLATES_WARNING: &str = "these templates may repeat a change that a recovery lost, so they also apply to \
    the certificates that have registered again: if they derive a denied name or label, the device is denied too. \
    `revoqctl audit list` shows any such device";

impl AdminOperations {
    /// Sets the first-use rule of an external authority. With `None`, its certificates must be registered
    /// explicitly.
    pub(crate) async fn set_first_use(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetFirstUseRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let (tenant, authority) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let first_use = request.first_use.map(TryInto::try_into).transpose()?;
        let permit = self.access.permit_in(caller, AdminAction::SetFirstUse, &tenant)?;
        let reader = self.read(permit).await?;
        let before = epoch::authority_of_rule(&reader, &tenant, &authority)?;
        let before = before
            .ok_or_else(|| Error::NotFound { what: "authority", value: format!("{tenant}/{authority}") })?;
        let confirms =
            epoch::unconfirmed_rules(&reader, Some(&tenant))?.iter().any(|of| of.name == authority);
        let after = Authority { first_use: first_use.clone(), ..before.clone() };
        drop(reader);
        let discarded = before
            .first_use
            .as_ref()
            .filter(|rule| has_templates(rule) && !first_use.iter().any(has_templates));
        // A no-op does not require the feature.
        let is_change = before.first_use != first_use || confirms;
        let mut response = v1::ChangeResponse::default();
        if is_change {
            let operation = Operation::SetFirstUse { tenant, authority, first_use };
            response = changed(self.change_idempotently(permit, operation).await?);
        }
        if let Some(applied) =
            Box::pin(self.apply_templates(permit, &after, before.first_use.as_ref())).await?
        {
            response.revision = applied.revision;
            response.warnings.extend(applied.warnings);
        } else if !is_change {
            response.revision = self.covering_revision(permit).await?.0;
        }
        response.warnings.extend(discarded.map(|rule| {
            format!(
                "this discards the templates of the rule ({}); unless you give them again, new certificates get \
                 other device names and labels, to which earlier denials do not apply",
                FirstUse::text(Some(rule))
            )
        }));
        Ok(response)
    }

    /// Ends the doubt that [`epoch::unconfirmed_issuers`] describes.
    pub(crate) async fn confirm_issuers(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::AuthorityName,
    ) -> Result<v1::ChangeResponse, Error> {
        let (tenant, authority) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let permit = self.access.permit_in(caller, AdminAction::ConfirmIssuers, &tenant)?;
        Ok(changed(self.change_idempotently(permit, Operation::ConfirmIssuers { tenant, authority }).await?))
    }

    /// Waits until the templates of an authority are applied, and returns a revision whose fence covers the denials that
    /// they have caused. Returns `None` unless the cluster has been recovered.
    pub(crate) async fn apply_templates(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
        before: Option<&FirstUse>,
    ) -> Result<Option<v1::ChangeResponse>, Error> {
        if !query::tracks_lost_certificates(&self.read(permit).await?)? {
            return Ok(None);
        }
        self.cluster.apply_templates(authority).await?;
        let revision = self.covering_revision(permit).await?.0;
        let reader = self.read(permit).await?;
        let has_effect = query::has_new_templates(&reader, authority, before)?
            && query::authority_count(&reader, &authority.tenant, &authority.name)? > 0;
        let mut warnings = Vec::from_iter(has_effect.then(|| NEW_TEMPLATES_WARNING.to_owned()));
        let tenant = authority.tenant.clone();
        // The rule of one authority can put the issuers of another in doubt.
        warnings.extend(run_blocking(move || Ok(issuer_warnings(&reader, Some(&tenant))?)).await?);
        Ok(Some(v1::ChangeResponse { revision, warnings }))
    }
}

fn has_templates(rule: &FirstUse) -> bool {
    *rule.device() != Template::common_name() || !rule.labels().is_empty()
}
