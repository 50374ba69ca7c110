//! The rules by which external authorities register certificates on first use.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Authority, FirstUse, Template};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::cluster::epoch;
use revoq_state::{Operation, query};

use crate::admin::{AdminOperations, changed};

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
        let mut response = v1::ChangeResponse { revision: reader.applied(), warnings: Vec::new() };
        let after = Authority { first_use: first_use.clone(), ..before.clone() };
        let warning = new_templates_warning(&reader, &after, before.first_use.as_ref())?;
        drop(reader);
        let discarded = before
            .first_use
            .as_ref()
            .filter(|rule| has_templates(rule) && !first_use.iter().any(has_templates));
        // A no-op does not require the feature.
        if before.first_use != first_use || confirms {
            let operation = Operation::SetFirstUse { tenant, authority, first_use };
            response = changed(self.change_idempotently(permit, operation).await?);
        }
        response.warnings.extend(warning);
        if query::has_alias_update(&self.read(permit).await?, &before)?
            && !Box::pin(self.link(permit, &before)).await?.is_complete
        {
            let warning = "the leader is applying the templates to the certificates that predate a recovery; until it \
                           has finished, a denial by device, label or time in this tenant is committed but fails";
            response.warnings.push(warning.to_owned());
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
}

/// Warns that the rule of an authority in a recovered cluster can reveal what earlier denials have missed.
pub(crate) fn new_templates_warning(
    reader: &dyn Reader,
    authority: &Authority,
    before: Option<&FirstUse>,
) -> Result<Option<String>, ReadError> {
    let is_relevant = query::has_new_templates(reader, authority, before)?
        && query::authority_count(reader, &authority.tenant, &authority.name)? > 0;
    let warning = "if these templates repeat a change that a recovery lost, repeat every denial by device or label \
                   since that recovery, because devices may have registered again under other names and labels";
    Ok(is_relevant.then(|| warning.to_owned()))
}

fn has_templates(rule: &FirstUse) -> bool {
    *rule.device() != Template::common_name() || !rule.labels().is_empty()
}
