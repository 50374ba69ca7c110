//! The rules by which external authorities register certificates on first use.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::{Authority, FirstUse, Template};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::cluster::epoch;
use revoq_state::{Operation, query};

use crate::admin::revocation::doubts::awaited_templates_warning;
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
        let applies_templates = query::has_new_templates(&reader, &after, before.first_use.as_ref())?
            || query::has_alias_update(&reader, &after)?;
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
        if applies_templates {
            Box::pin(self.link(permit, &after)).await?;
            let reader = self.read(permit).await?;
            // The fence must cover the denials that the templates have caused.
            response.revision = reader.applied();
            response.warnings.extend(new_templates_warnings(&reader, &after, before.first_use.as_ref())?);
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

/// States the effect of new templates in a recovered cluster, and whether the leader is still applying them.
pub(crate) fn new_templates_warnings(
    reader: &dyn Reader,
    authority: &Authority,
    before: Option<&FirstUse>,
) -> Result<Vec<String>, ReadError> {
    let mut warnings = Vec::new();
    if query::has_new_templates(reader, authority, before)?
        && query::authority_count(reader, &authority.tenant, &authority.name)? > 0
    {
        warnings.push(
            "these templates may repeat a change that a recovery lost, so they also apply to the certificates that \
             have registered again: if they derive a denied name or label, the device is denied too. \
             `revoqctl audit list` shows any such device"
                .to_owned(),
        );
    }
    warnings
        .extend(query::has_alias_update(reader, authority)?.then(|| awaited_templates_warning(authority)));
    Ok(warnings)
}

fn has_templates(rule: &FirstUse) -> bool {
    *rule.device() != Template::common_name() || !rule.labels().is_empty()
}
