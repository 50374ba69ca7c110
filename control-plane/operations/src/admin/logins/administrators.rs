//! Administrator certificates and API tokens.

use aws_lc_rs::rand;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use revoq_api::AdminAction;
use revoq_credentials::{
    Administrator, AdministratorName, Feature, Fingerprint, Outcome, Role, Shown, TenantName, x509,
};
use revoq_pki::signer::{ClusterCertificateRequest, ClusterRole, GeneratedKey, VerifiedCsr};
use revoq_proto::convert::{parse, parse_optional, values};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_state::certificates::ExpiryCommand;
use revoq_state::{Operation, query};
use zeroize::Zeroizing;

use crate::access::{AccessTarget, AuthorizationProof, api_token_fingerprint};
use crate::admin::{AdminOperations, DAY_MS, YEAR_MS, changed, ttl};

/// The default lifetime of an API token.
const API_TOKEN_TTL_MS: u64 = 90 * DAY_MS;
const API_TOKEN_BYTES: usize = 32;
/// Lets secret scanners recognize a token in source code.
const API_TOKEN_PREFIX: &str = "revoq_";
/// The maximum lifetime of an administrator's certificate.
const TTL_MAX_MS: u64 = 10 * YEAR_MS;

impl AdminOperations {
    pub(crate) async fn issue_administrator(
        &self,
        request: v1::IssueAdministratorRequest,
    ) -> Result<v1::IssueAdministratorResponse, Error> {
        let (role, tenant) = match &request.within {
            None => (values::role("role", request.role)?, None),
            Some(within) => {
                let tenant = parse("within.tenant", &within.tenant)?;
                (values::role("within.role", within.role)?, Some(tenant))
            }
        };
        let name: AdministratorName = parse("name", &request.name)?;
        let permit = self.permit_on(AdminAction::IssueAdministrator, reach(tenant.as_ref()))?;
        let (administrator, response) =
            self.sign_administrator(permit, name, role, tenant, request.ttl_ms, &request.csr).await?;
        let revision = self.add_administrator(permit, administrator).await?.revision.0;
        Ok(v1::IssueAdministratorResponse { revision, ..response })
    }

    pub(crate) async fn reissue_administrator(
        &self,
        request: v1::ReissueAdministratorRequest,
    ) -> Result<v1::IssueAdministratorResponse, Error> {
        let name = parse("name", &request.name)?;
        let permit = self.permit(AdminAction::ReissueAdministrator)?;
        let same_name = query::administrators_named(&self.read(permit).await?, &name)?;
        let Administrator { role, tenant, .. } = resolve_administrator(same_name, permit.tenant(), &name)?;
        let (administrator, response) =
            self.sign_administrator(permit, name, role, tenant, request.ttl_ms, &request.csr).await?;
        let reissue = Operation::Expiry(ExpiryCommand::ReissueAdministrator(administrator));
        let revision = self.change(permit, reissue).await?.revision.0;
        Ok(v1::IssueAdministratorResponse { revision, ..response })
    }

    /// Signs a certificate. Returns the row to commit, and the response without its revision.
    async fn sign_administrator(
        &self,
        permit: AuthorizationProof<'_>,
        name: AdministratorName,
        role: Role,
        tenant: Option<TenantName>,
        ttl_ms: u64,
        csr: &[u8],
    ) -> Result<(Administrator, v1::IssueAdministratorResponse), Error> {
        let ttl_ms = ttl(ttl_ms, YEAR_MS, TTL_MAX_MS)?;
        let (public_key, generated) = match csr.is_empty() {
            false => (VerifiedCsr::parse(csr)?.public_key, None),
            true => {
                let key = GeneratedKey::new()?;
                (key.public(), Some(key))
            }
        };
        let authority = self.cluster.authority(&self.read(permit).await?)?;
        let certificates = authority.issue(ClusterCertificateRequest {
            role: ClusterRole::Administrator(role),
            name: name.as_str(),
            public_key,
            now: self.now(),
            ttl_ms: Some(ttl_ms),
        })?;
        let not_after =
            x509::parse(&certificates[0]).map_err(|error| Error::Signing(error.to_string()))?.not_after;
        let fingerprint = Fingerprint::of(&certificates[0]);
        let administrator = Administrator { name, role, fingerprint, not_after, tenant, shows: None };
        let response = v1::IssueAdministratorResponse {
            revision: 0,
            certificates: certificates.into_iter().map(Into::into).collect(),
            private_key: generated.map_or_default(|key| key.private().to_vec().into()),
            cluster_authority: authority.root().to_vec().into(),
            replicas: self.state.group.status().members.into_iter().map(|member| member.address).collect(),
        };
        Ok((administrator, response))
    }

    /// Creates an API token.
    pub(crate) async fn create_access(
        &self,
        request: v1::CreateAccessRequest,
    ) -> Result<v1::CreateAccessResponse, Error> {
        let name = parse("name", &request.name)?;
        let role = values::role("role", request.role)?;
        let tenant = parse_optional("tenant", &request.tenant)?;
        let permit = self.permit_on(AdminAction::CreateAccess, reach(tenant.as_ref()))?;
        let not_after = self.now().plus(ttl(request.ttl_ms, API_TOKEN_TTL_MS, YEAR_MS)?);
        let token = Zeroizing::new(generate_api_token()?);
        let fingerprint = api_token_fingerprint(&self.key_encryption_key, &token);
        let administrator =
            Administrator { name, role, fingerprint, not_after, tenant, shows: Some(Shown::Token) };
        let revision = self.add_administrator(permit, administrator).await?.revision;
        // The revision lets any replica tell whether its state is recent enough to contain the token.
        let token = format!("{}.{revision}", token.as_str());
        Ok(v1::CreateAccessResponse { revision: revision.0, token, not_after_ms: not_after.0 })
    }

    /// Uses the command that every release supports, unless the name is taken in another tenant.
    async fn add_administrator(
        &self,
        permit: AuthorizationProof<'_>,
        administrator: Administrator,
    ) -> Result<Outcome, Error> {
        let same_name = query::administrators_named(&self.read(permit).await?, &administrator.name)?;
        let operation = match same_name.iter().any(|other| other.tenant != administrator.tenant) {
            true => Operation::AddAdministratorWithin { administrator },
            false => Operation::AddAdministrator { administrator },
        };
        self.change_idempotently(permit, operation).await
    }

    pub(crate) async fn list_administrators(
        &self,
        _: v1::ListAdministratorsRequest,
    ) -> Result<v1::ListAdministratorsResponse, Error> {
        let permit = self.permit(AdminAction::ListAdministrators)?;
        let reader = self.read(permit).await?;
        let mut items = query::administrators(&reader)?;
        items.retain(|one| permit.tenant().is_none_or(|tenant| one.tenant.as_ref() == Some(tenant)));
        Ok(v1::ListAdministratorsResponse {
            administrators: items.iter().map(Into::into).collect(),
            revision: reader.applied(),
        })
    }

    pub(crate) async fn remove_administrator(
        &self,
        request: v1::RemoveAdministratorRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let name = parse("name", &request.name)?;
        let permit = self.permit(AdminAction::RemoveAdministrator)?;
        let reader = self.read(permit).await?;
        let same_name = query::administrators_named(&reader, &name)?;
        let is_shared = same_name.len() > 1 || self.state.is_in_use(Feature::TenantScope);
        let Administrator { tenant, fingerprint, .. } =
            resolve_administrator(same_name, permit.tenant(), &name)?;
        let now = self.now();
        let can_administer = |one: &Administrator| {
            let is_able = one.role == Role::Administrator && one.tenant.is_none() && one.shows.is_none();
            is_able && one.not_after > now && one.fingerprint != fingerprint
        };
        if !query::administrators(&reader)?.iter().any(can_administer) {
            return Err(Error::Precondition(format!(
                "administrator `{name}` is the last one with a valid certificate and the administrator role; \
                 issue another first"
            )));
        }
        drop(reader);
        let operation = match is_shared {
            true => Operation::RemoveAdministratorWithin { tenant, name },
            false => Operation::RemoveAdministrator { name },
        };
        self.change(permit, operation).await.map(changed)
    }
}

/// Resolves a name to the administrator in `scope` if a scope is given. Without a scope, resolves it to the
/// cluster-wide administrator of that name, or else to the only administrator of that name.
fn resolve_administrator(
    mut same_name: Vec<Administrator>,
    scope: Option<&TenantName>,
    name: &AdministratorName,
) -> Result<Administrator, Error> {
    match (same_name.iter().position(|one| one.tenant.as_ref() == scope), scope, same_name.len()) {
        (Some(exact), ..) => Ok(same_name.swap_remove(exact)),
        (None, None, 1) => Ok(same_name.swap_remove(0)),
        (None, None, 2..) => {
            Err(Error::invalid("name", name, "several tenants use this name; specify the tenant"))
        }
        _ => Err(Error::NotFound { what: "administrator".into(), value: name.to_string() }),
    }
}

fn generate_api_token() -> Result<String, Error> {
    let mut bytes = [0; API_TOKEN_BYTES];
    rand::fill(&mut bytes).map_err(|_| Error::Randomness)?;
    Ok(format!("{API_TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
}

/// Returns the scope of access needed to manage the administrators of a tenant, or of the cluster.
fn reach(tenant: Option<&TenantName>) -> AccessTarget<'_> {
    tenant.map_or(AccessTarget::Cluster, AccessTarget::Tenant)
}
