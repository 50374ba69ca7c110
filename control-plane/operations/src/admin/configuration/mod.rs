//! Declarative configuration: describes the stored objects, and makes them equal to their declarations.
//!
//! Each kind of object has a function that compares a declaration with a [`Rehearsal`], and performs the change on
//! it. Later declarations are thus checked against the effect of earlier ones, by the state machine itself. Nothing
//! is committed unless all of them pass. The commit then calls the same operations as any other client.

mod authorities;
mod bridges;
mod export;
mod jwt_issuers;
mod leftovers;
mod logins;
mod policies;
mod rehearsal;
mod rights;
mod sessions;
mod settings;
mod webhooks;

use std::collections::BTreeSet;
use std::mem::take;

use async_recursion::async_recursion as boxed;
use revoq_api::{AdminAction, ApiError, ErrorCode, TenantField as _};
use revoq_credentials::{Revision, State, TenantName};
use revoq_proto::convert::{ConvertError, parse};
use revoq_proto::v1;
use revoq_proto::v1::declaration::Object;
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::{ConfigurationRun, query};

use super::AdminOperations;
use super::tenants::conflicts;
use super::{pipeline, random_id};
use crate::access::AuthorizationProof;
use rehearsal::{Commit, Compared, Difference, Obstacle, Rehearsal, Target};

/// The errors that a declaration is at fault for.
const PROBLEMS: [ErrorCode; 6] = [
    ErrorCode::InvalidArgument,
    ErrorCode::FailedPrecondition,
    ErrorCode::AlreadyExists,
    ErrorCode::NotFound,
    ErrorCode::ResourceExhausted,
    ErrorCode::PermissionDenied,
];

/// The rehearsed declarations.
#[derive(Default)]
struct Plan<'a> {
    results: Vec<v1::DeclarationResult>,
    /// Each with the index of its result.
    commits: Vec<(usize, Commit<'a>)>,
}

impl AdminOperations {
    pub(super) async fn apply_configuration(
        &self,
        request: v1::ApplyConfigurationRequest,
    ) -> Result<v1::ApplyConfigurationResponse, ApiError> {
        let v1::ApplyConfigurationRequest { mut declarations, prune, dry_run, run } = request;
        let permit = self.permit(AdminAction::ApplyConfiguration)?;
        for declaration in &mut declarations {
            declaration
                .tenant
                .default_to(self.caller().scope(), !matches!(declaration.object, Some(Object::Setting(_))));
            if let Some(tenant) = tenant_of(declaration)? {
                self.permit_in(AdminAction::ApplyConfiguration, &tenant)?;
            }
        }
        check_distinct(&declarations)?;
        let mut state = self.rehearsal(permit).await?;
        let mut revision = state.current.applied();
        let run = match run {
            Some(run) => ConfigurationRun { id: run.id, planned: Revision(run.planned_revision) },
            None => ConfigurationRun { id: random_id()?, planned: Revision(revision) },
        };
        check_not_overtaken(&state, run, &declarations)?;
        state.run = Some(run);
        let within = self.with(|request| request.run = Some(run));
        let mut rehearsal = Rehearsal::new(state, prune, dry_run);
        let Plan { mut results, commits } =
            within.rehearse_all(permit, &mut rehearsal, &declarations).await?;
        if dry_run {
            let cut = self.list_cut_sessions(permit, rehearsal).await?;
            return Ok(v1::ApplyConfigurationResponse { results, revision, ..cut });
        }
        drop(rehearsal);
        for (index, commit) in commits {
            let change = within.commit_declared(permit, commit).await?;
            revision = revision.max(change.revision);
            results[index].warnings.extend(change.warnings);
        }
        Ok(v1::ApplyConfigurationResponse { results, revision, ..Default::default() })
    }

    async fn rehearse_all<'a>(
        &'a self,
        permit: AuthorizationProof<'a>,
        rehearsal: &mut Rehearsal,
        declarations: &[v1::Declaration],
    ) -> Result<Plan<'a>, ApiError> {
        let mut plan = Plan::default();
        let mut first = 0;
        for (index, declaration) in declarations.iter().enumerate() {
            // Most comparisons never wait, and a request can have tens of thousands.
            tokio::task::yield_now().await;
            let compared = self.compare_declared(permit, rehearsal, declaration).await;
            plan.record(permit, rehearsal, declaration, compared)?;
            let is_last = declarations.get(index + 1).is_none_or(|next| {
                next.tenant != declaration.tenant
                    || !matches!(
                        next.object,
                        Some(Object::Device(_) | Object::Policy(_) | Object::TopicMap(_))
                    )
            });
            if is_last
                && let Some(tenant) = tenant_of(declaration)?
                && rehearsal.has_staged()
            {
                let finished = self.finish_rights(rehearsal, &tenant, &declarations[first..=index]).await;
                let changed =
                    plan.results.iter().rposition(|one| one.before.is_some() || one.after.is_some());
                let changed = changed.unwrap_or(index);
                match finished {
                    Ok(operations) => plan.commits.push((changed, Commit::Operations(operations))),
                    Err(error) => record_problem(permit, rehearsal, &mut plan.results[changed], error)?,
                }
                plan.results[changed].warnings.append(&mut rehearsal.warnings);
            }
            if is_last {
                first = index + 1;
            }
            // A long file must not occupy the thread.
            tokio::task::yield_now().await;
        }
        Ok(plan)
    }

    #[boxed]
    async fn compare_declared<'a>(
        &'a self,
        permit: AuthorizationProof<'a>,
        rehearsal: &mut Rehearsal,
        declaration: &v1::Declaration,
    ) -> Compared<'a> {
        let object = declaration.object.clone().ok_or(ConvertError::missing("object"))?;
        let tenant = tenant_of(declaration)?;
        let name = declaration.name.clone();
        let remove = declaration.remove;
        let target = Target { permit, tenant: tenant.clone().unwrap_or_default(), name, remove };
        let deleted_before = rehearsal.deleted;
        let compared = match object {
            Object::Setting(value) => self.compare_setting(rehearsal, &target, tenant.as_ref(), &value).await,
            Object::TenantOptions(options) => settings::compare_tenant(rehearsal, &target, options),
            Object::Device(device) => logins::compare_device(rehearsal, &target, &device),
            Object::Policy(policy) => policies::compare_policy(rehearsal, &target, policy),
            Object::TopicMap(ours) => policies::compare_topic_map(rehearsal, &target, &ours),
            Object::Authority(authority) => self.compare_authority(rehearsal, &target, authority).await,
            Object::CrlSource(source) => self.compare_crl_source(rehearsal, &target, source).await,
            Object::JwtIssuer(issuer) => self.compare_jwt_issuer(rehearsal, &target, issuer).await,
            Object::Login(login) => self.compare_login(rehearsal, &target, login).await,
            Object::Webhook(webhook) => self.compare_webhook(rehearsal, &target, webhook).await,
            Object::Bridge(bridge) => self.compare_bridge(rehearsal, &target, bridge).await,
        };
        let state = query::tenant(&*rehearsal.current, &target.tenant)?.map(|found| found.status.state);
        // The destination of a suspended tenant's webhook or bridge cannot be checked.
        let is_paused = matches!(declaration.object, Some(Object::Webhook(_) | Object::Bridge(_)))
            && matches!(compared, Err(Obstacle::Failed(Error::Precondition(_))));
        match state.filter(|state| tenant.is_some() && state.is_denied()) {
            Some(state) if is_paused || (state != State::Suspended && !matches!(compared, Ok(None))) => {
                rehearsal.forget_tenant();
                rehearsal.deleted = deleted_before;
                Err(Obstacle::Withheld(format!("tenant {} is {state}", target.tenant)))
            }
            _ => {
                rehearsal.keep_cuts();
                compared
            }
        }
    }

    async fn commit_declared(
        &self,
        permit: AuthorizationProof<'_>,
        commit: Commit<'_>,
    ) -> Result<v1::ChangeResponse, ApiError> {
        let operations = match commit {
            Commit::Call(call) => return call.await,
            Commit::Operations(operations) => operations,
            Commit::Staged => Vec::new(),
        };
        let done = self.execute(permit, pipeline::Plan::of(operations), false).await?;
        Ok(v1::ChangeResponse { revision: done.outcome.revision.0, warnings: Vec::new() })
    }
}

impl<'a> Plan<'a> {
    fn record(
        &mut self,
        permit: AuthorizationProof<'_>,
        rehearsal: &mut Rehearsal,
        declaration: &v1::Declaration,
        compared: Compared<'a>,
    ) -> Result<(), ApiError> {
        let mut result =
            v1::DeclarationResult { warnings: take(&mut rehearsal.warnings), ..Default::default() };
        let named = |object| v1::Declaration {
            tenant: declaration.tenant.clone(),
            name: declaration.name.clone(),
            object: Some(object),
            ..Default::default()
        };
        match compared {
            Ok(None) => {}
            Ok(Some(Difference { before, after, secrets, commit })) => {
                result.before = before.map(named);
                result.after = after.map(named);
                result.changed_secrets = secrets.into_iter().map(str::to_owned).collect();
                self.commits.push((self.results.len(), commit));
            }
            Err(Obstacle::Withheld(reason)) => result.withheld = reason,
            Err(Obstacle::Failed(error)) => record_problem(permit, rehearsal, &mut result, error)?,
        }
        self.results.push(result);
        Ok(())
    }
}

/// Returns the error itself, unless this is a dry run and the declaration is at fault.
fn record_problem(
    permit: AuthorizationProof<'_>,
    rehearsal: &Rehearsal,
    result: &mut v1::DeclarationResult,
    error: Error,
) -> Result<(), ApiError> {
    let error = ApiError::from(match (error, permit.tenant()) {
        (Error::Refused(refusal), Some(scope)) => {
            conflicts::redact_refusal(rehearsal, scope, refusal).map_or_else(Error::from, Error::from)
        }
        (error, _) => error,
    });
    if !rehearsal.dry_run || !PROBLEMS.contains(&error.code()) {
        return Err(error);
    }
    result.problem = error.message().to_owned();
    result.field = error.details.field.clone().unwrap_or_default();
    Ok(())
}

/// The result for a policy lists its stored attachments, and each change of a topic map searches the tenant's sessions.
/// Repeating a declaration would multiply that work.
fn check_distinct(declarations: &[v1::Declaration]) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    for v1::Declaration { tenant, name, object, .. } in declarations {
        let kind = match object {
            Some(Object::Policy(_)) => "policy",
            Some(Object::TopicMap(_)) => "topic map",
            _ => continue,
        };
        if !seen.insert((kind, tenant, name)) {
            return Err(Error::invalid("name", name, format!("declare each {kind} once in a request")));
        }
    }
    Ok(())
}

/// Fails early, and for the changes that are not committed with the run's condition, such as the import of a CRL.
fn check_not_overtaken(
    reader: &dyn Reader,
    run: ConfigurationRun,
    declarations: &[v1::Declaration],
) -> Result<(), Error> {
    for tenant in declarations.iter().map(tenant_of).collect::<Result<BTreeSet<_>, _>>()? {
        run.refusal(reader, &tenant.unwrap_or_default())?.map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Returns `None` for a setting of the cluster.
fn tenant_of(declaration: &v1::Declaration) -> Result<Option<TenantName>, Error> {
    if declaration.tenant.is_empty() && matches!(declaration.object, Some(Object::Setting(_))) {
        return Ok(None);
    }
    Ok(Some(parse("tenant", &declaration.tenant)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_or_topic_map_is_declared_once_for_each_tenant() {
        let declare = |tenant: &str, object| v1::Declaration {
            tenant: tenant.to_owned(),
            name: "same".to_owned(),
            object: Some(object),
            ..Default::default()
        };
        let policy = |tenant| declare(tenant, Object::Policy(v1::PolicyDeclaration::default()));
        let map = declare("a", Object::TopicMap(String::new()));
        let distinct = vec![policy("a"), policy("b"), map.clone()];
        assert!(check_distinct(&distinct).is_ok());
        for (repeated, remedy) in [(policy("a"), "each policy once"), (map, "each topic map once")] {
            let mut all = distinct.clone();
            all.push(v1::Declaration { remove: true, ..repeated });
            let error = check_distinct(&all).expect_err(remedy).to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }
}
