//! The rules by which external authorities register certificates on first use.

use revoq_api::AdminAction;
use revoq_credentials::x509::ParsedCertificate;
use revoq_credentials::{Authority, FirstUse, ObjectKind, Template};
use revoq_pki::signer::device;
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::formats::format_4;
use revoq_state::plan::{self, FirstUseMatch, FirstUsePlanner, UncoveredCertificate};
use revoq_state::query::KeptDefault;
use revoq_state::recovery::epoch;
use revoq_state::{NewCertificate, Operation, query};

use crate::admin::{AdminOperations, changed};

impl AdminOperations {
    /// Sets the first-use rule of an external authority. With `None`, its certificates must be registered
    /// explicitly.
    pub(crate) async fn set_first_use(
        &self,
        request: v1::SetFirstUseRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let authority = parse("name", &request.name)?;
        let is_chosen = request.first_use.iter().any(|rule| rule.several_keys.is_some());
        let permit = self.permit_in(AdminAction::SetFirstUse, &tenant)?;
        let reader = self.read(permit).await?;
        let before = query::authority(&reader, &tenant, &authority)?;
        let before = before.ok_or_else(|| Error::NotFound {
            what: ObjectKind::Authority,
            value: format!("{tenant}/{authority}"),
        })?;
        let first_use = request.first_use.map(|rule| replacement(rule, Some(&before))).transpose()?;
        let confirms = is_chosen
            && query::is_kept(&reader, &KeptDefault::SeveralKeys(tenant.clone(), authority.clone()))?;
        drop(reader);
        let discarded = before
            .first_use
            .as_ref()
            .filter(|rule| has_templates(rule) && !first_use.iter().any(has_templates));
        let mut response = if before.first_use == first_use && !confirms {
            v1::ChangeResponse { revision: self.covering_revision(permit).await?.0, warnings: Vec::new() }
        } else {
            changed(
                self.change_idempotently(permit, Operation::SetFirstUse { tenant, authority, first_use })
                    .await?,
            )
        };
        response.warnings.extend(discarded.map(|rule| {
            format!(
                "this discards the templates of the rule ({}); unless you give them again, new certificates get \
                 other device names and labels, to which earlier denials do not apply",
                FirstUse::text(Some(rule))
            )
        }));
        Ok(response)
    }

    /// Changes nothing, unless the cluster was recovered before format 5.
    pub(crate) async fn confirm_issuers(
        &self,
        request: v1::AuthorityName,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let authority = parse("name", &request.name)?;
        let permit = self.permit_in(AdminAction::ConfirmIssuers, &tenant)?;
        let reader = self.read(permit).await?;
        if !format_4::has_recovery(&reader)? && query::authority(&reader, &tenant, &authority)?.is_some() {
            let stored = self.store_unchanged_outcome(permit).await?;
            return Ok(v1::ChangeResponse {
                revision: stored.map_or(reader.applied(), |stored| stored.0),
                warnings: Vec::new(),
            });
        }
        Ok(changed(self.change_idempotently(permit, Operation::ConfirmIssuers { tenant, authority }).await?))
    }
}

/// The command that registers a DER certificate which a rule has matched. Even if it fails, `uncovered` gets the certificates
/// on the path for which the tenant follows no CRL.
pub(crate) fn plan_registration(
    reader: &dyn Reader,
    planner: &mut FirstUsePlanner,
    matched: FirstUseMatch,
    parsed: ParsedCertificate,
    der: Vec<u8>,
    uncovered: &mut Vec<UncoveredCertificate>,
) -> Result<Operation, Error> {
    let registration = Some(planner.place(reader, &matched)?);
    let FirstUseMatch { tenant, authority, device, taken, time: now, .. } = matched;
    let new = device::describe_parsed(tenant, device, Some(authority), parsed, der)?;
    if epoch::pauses_first_use(reader)? {
        return Err(Error::Unavailable(
            "after a forced recovery, first use waits for `revoqctl cluster open`".to_owned(),
        ));
    }
    let certificate = Box::new(NewCertificate { registration, taken: Some(taken), ..new });
    plan::check_lists(reader, &certificate, now, uncovered)?;
    Ok(Operation::AddCertificate { certificate })
}

/// Parses the rule that replaces that of `stored`, and keeps `several_keys` if the request omits it.
pub(crate) fn replacement(wire: v1::FirstUse, stored: Option<&Authority>) -> Result<FirstUse, ConvertError> {
    let stored = stored.and_then(|stored| stored.first_use.as_ref()).map(|rule| rule.options().several_keys);
    v1::FirstUse { several_keys: wire.several_keys.or(stored), ..wire }.try_into()
}

fn has_templates(rule: &FirstUse) -> bool {
    *rule.device() != Template::common_name() || !rule.labels().is_empty()
}
