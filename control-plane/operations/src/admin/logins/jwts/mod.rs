//! JWT issuers, their keys and their revocations.

pub(crate) mod configure;
mod denials;
mod reads;

use revoq_api::AdminAction;
use revoq_credentials::login::jwt::JwtIssuer;
use revoq_credentials::{JwtIssuerName, TenantName};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::logins::JwtStep;
use revoq_state::query;

use crate::access::AuthorizationProof;
use crate::admin::pipeline::{Executed, Plan};
use crate::admin::revocation::repeats::is_repeat;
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
    async fn jwt_target(
        &self,
        action: AdminAction,
        tenant: &str,
        name: &str,
    ) -> Result<IssuerTarget<'_>, Error> {
        let tenant = parse("tenant", tenant)?;
        let name = parse("name", name)?;
        let permit = self.permit_in(action, &tenant)?;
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
        match self.execute(target.permit, Plan::of([step.on(&target.tenant, &target.name)]), dry_run).await {
            Err(Error::Refused(refusal)) if is_repeat(&refusal) => {
                self.unchanged_jwt_issuer(target, dry_run).await
            }
            done => done.map(|Executed { outcome, sessions, warnings, .. }| v1::JwtChangeResponse {
                revision: outcome.revision.0,
                changed: outcome.changed > 0,
                sessions,
                warnings,
            }),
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
}
