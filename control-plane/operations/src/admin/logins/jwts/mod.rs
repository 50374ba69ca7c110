//! JWT issuers, their keys and their revocations.

pub(crate) mod configure;
mod denials;
mod reads;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::login::jwt::JwtIssuer;
use revoq_credentials::{JwtIssuerName, TenantName};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::logins::JwtStep;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::revocation::repeats::is_repeat;
use crate::admin::revocation::transitions::denied_session_filters;
use crate::admin::{AdminOperations, ensure_tenant_exists};

/// The issuer that an authorized request names.
struct IssuerTarget<'a> {
    permit: AuthorizationProof<'a>,
    tenant: TenantName,
    name: JwtIssuerName,
    stored: Option<JwtIssuer>,
}

impl IssuerTarget<'_> {
    fn issuer(&self) -> Result<&JwtIssuer, Error> {
        let value = format!("{}/{}", self.tenant, self.name);
        self.stored.as_ref().ok_or(Error::NotFound { what: "JWT issuer".into(), value })
    }
}

impl AdminOperations {
    async fn jwt_target<'a>(
        &self,
        caller: &'a AuthenticatedCaller,
        action: AdminAction,
        tenant: &str,
        name: &str,
    ) -> Result<IssuerTarget<'a>, Error> {
        let tenant = parse("tenant", tenant)?;
        let name = parse("name", name)?;
        let permit = self.access.permit_in(caller, action, &tenant)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        Ok(IssuerTarget { permit, stored: query::jwt::issuer(&reader, &tenant, &name)?, tenant, name })
    }

    /// Commits a step, or counts the sessions that it would end. Repeating a step is not an error.
    async fn change_jwt_issuer(
        &self,
        target: &IssuerTarget<'_>,
        step: JwtStep,
        dry_run: bool,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let operation = step.on(&target.tenant, &target.name);
        let response = if dry_run {
            Box::pin(self.dry_run_jwt_change(target.permit, operation)).await
        } else {
            self.change(target.permit, operation).await.map(|outcome| v1::JwtChangeResponse {
                revision: outcome.revision.0,
                changed: outcome.changed > 0,
                ..Default::default()
            })
        };
        match response {
            Err(Error::Refused(refusal)) if is_repeat(&refusal) => {
                self.unchanged_jwt_issuer(target, dry_run).await
            }
            response => response,
        }
    }

    /// Responds with the current revision, whose fence covers every earlier change.
    async fn unchanged_jwt_issuer(
        &self,
        target: &IssuerTarget<'_>,
        dry_run: bool,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let revision = if dry_run { 0 } else { self.covering_revision(target.permit).await?.0 };
        Ok(v1::JwtChangeResponse { revision, ..Default::default() })
    }

    async fn dry_run_jwt_change(
        &self,
        permit: AuthorizationProof<'_>,
        operation: Operation,
    ) -> Result<v1::JwtChangeResponse, Error> {
        let applied = self.dry_run_operation(&self.read(permit).await?, permit, operation)?;
        let changed = applied.result?.changed > 0;
        let mut warnings = Vec::new();
        let filters = applied.event.as_ref().map_or_default(denied_session_filters);
        let sessions = self.count_for_dry_run(permit, filters, &mut warnings).await;
        Ok(v1::JwtChangeResponse { revision: 0, changed, sessions, warnings })
    }
}
