//! Device authorities, both those that issue certificates here and trusted external ones.

pub(super) mod crls;
pub(super) mod links;
pub(super) mod overlaps;
pub(super) mod published_crls;
mod requests;

use revoq_api::{AdminAction, has_role};
use revoq_credentials::{
    Authority, AuthorityName, Fingerprint, Millis, ObjectKind, Refusal, Revision, Role, Status, TenantName,
    pem, x509,
};
use revoq_pki::signer::device::DeviceSigningRequest;
use revoq_pki::signer::{AuthorityProfile, SUBJECT_CHARACTERS_MAX, device, not_before, seconds};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::{ExternalKeyStep, Operation, plan, query};

use super::cluster::warnings;
use super::{AdminOperations, TTL_MAX_MS, YEAR_MS, common_name, ttl};
use crate::access::AuthorizationProof;

const AUTHORITY_TTL_MS: u64 = 10 * YEAR_MS;
/// The name of the authority that is created automatically for a tenant that has none.
const FIRST_AUTHORITY: &str = "devices";
const INDEXING_WARNING: &str = "more certificates are being indexed in the background, so the count may be too low; \
                        suspending or revoking the authority already applies to all of them";

impl AdminOperations {
    /// The signer has the keys of all tenants, so no tenant may choose among them.
    fn permit_key(
        &self,
        action: AdminAction,
        tenant: &TenantName,
        external_key: Option<&str>,
    ) -> Result<AuthorizationProof<'_>, Error> {
        let permit = self.permit_in(action, tenant)?;
        if external_key.is_some() && self.caller().bound_to().is_some() {
            return Err(Error::Forbidden(
                "only a cluster administrator may give an authority a key in the signer".to_owned(),
            ));
        }
        Ok(permit)
    }

    /// Creates a self-signed authority.
    pub(super) async fn create_authority(
        &self,
        request: v1::CreateAuthorityRequest,
    ) -> Result<v1::CreateAuthorityResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let permit = self.permit_key(AdminAction::CreateAuthority, &tenant, request.key.as_deref())?;
        let name: AuthorityName = parse("name", &request.name)?;
        let common_name = match common_name(&request.common_name)? {
            "" => name.to_string(),
            given => given.to_owned(),
        };
        let now = self.now();
        let ttl_ms = ttl(request.ttl_ms, AUTHORITY_TTL_MS, TTL_MAX_MS)?;
        let not_after = seconds(now.plus(ttl_ms));
        let profile =
            AuthorityProfile { common_name, not_before: not_before(now), not_after, path_length: 0 };
        let key = self.signer.new_key(request.key).await?;
        let unsigned = profile.unsigned(key.public.clone())?;
        let der = unsigned.with_signature(&self.signer.sign_with_new(&key, &unsigned.digest).await?)?;
        let authority = row(tenant, name, der, Some(key.sealed), now)?;
        let operation = match key.external {
            Some(external) => {
                Operation::ExternalKey(ExternalKeyStep::Create(Box::new(authority.clone()), external))
            }
            None => Operation::CreateAuthority { authority: authority.clone() },
        };
        let added = self.add_authority(permit, &authority, operation).await?;
        self.publisher.prepare_responder(&(authority.tenant, authority.name)).await;
        Ok(added)
    }

    /// Creates a tenant's first authority in order to issue a certificate.
    ///
    /// Concurrent calls use the same name, so only one creates it. Returns `None` if the authority already
    /// exists or the caller may not create authorities.
    pub(super) async fn create_first_authority(
        &self,
        request: &DeviceSigningRequest,
    ) -> Result<Option<AuthorityName>, Error> {
        if !has_role(self.caller(), Role::Administrator) {
            return Ok(None);
        }
        let name: AuthorityName = FIRST_AUTHORITY.parse()?;
        let common_name = format!("{} {FIRST_AUTHORITY}", request.tenant);
        let new = v1::CreateAuthorityRequest {
            tenant: request.tenant.to_string(),
            name: name.to_string(),
            common_name: Some(common_name)
                .filter(|name| name.len() <= SUBJECT_CHARACTERS_MAX)
                .unwrap_or_default(),
            // The authority must also outlive a certificate that is issued later with the same lifetime.
            ttl_ms: request.ttl_ms.saturating_mul(2).clamp(AUTHORITY_TTL_MS, TTL_MAX_MS),
            ..Default::default()
        };
        match self.without_idempotency_key().create_authority(new).await {
            Ok(_) => Ok(Some(name)),
            Err(Error::Refused(Refusal::Exists { .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Trusts an external authority, given its certificate as DER or PEM. See [`Authority`] for `first_use`.
    pub(super) async fn trust_authority(
        &self,
        request: v1::TrustAuthorityRequest,
    ) -> Result<v1::CreateAuthorityResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = parse("name", &request.name)?;
        let first_use = request.first_use.map(TryInto::try_into).transpose()?;
        let permit = self.permit_in(AdminAction::TrustAuthority, &tenant)?;
        let authority = row(tenant, name, one_certificate(&request.certificate)?, None, self.now())?;
        let authority = Authority { first_use, ..authority };
        check_trustable(&authority, self.now())?;
        self.check_overlap(permit, &authority).await?;
        let operation = Operation::CreateAuthority { authority: authority.clone() };
        let added = self.add_authority(permit, &authority, operation).await?;
        let linked = self.link(permit, &authority).await?;
        let mut warnings: Vec<String> = warnings::of_key_usage(&(&authority).into()).into_iter().collect();
        if let Some(earlier) = plan::revoked_predecessor(&self.read(permit).await?, &authority)? {
            warnings.push(format!(
                "authority {earlier} had this name and key, and was revoked and deleted: the certificates \
                 below it are accepted again. If you did not intend that, suspend this authority"
            ));
        }
        warnings.extend((!linked.is_complete).then(|| INDEXING_WARNING.to_owned()));
        let revision = added.revision.max(linked.revision.0);
        // Count again, because the leader may have linked some certificates in the background.
        let count = query::authority_count(&self.read(permit).await?, &authority.tenant, &authority.name)?;
        Ok(v1::CreateAuthorityResponse { linked: count, revision, warnings, ..added })
    }

    /// Finishes the retry of a request that has added an authority at `revision`.
    pub(super) async fn finish_authority(
        &self,
        request: v1::AuthorityName,
        revision: Revision,
    ) -> Result<Revision, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = parse("name", &request.name)?;
        let permit = self.permit_in(AdminAction::TrustAuthority, &tenant)?;
        let Some(authority) = self.external_authority(permit, &tenant, &name).await? else {
            return Ok(revision);
        };
        let linked = self.link(permit, &authority).await?;
        Ok(revision.max(linked.revision))
    }

    /// Returns `None` if the authority does not exist, or issues its certificates in this cluster.
    pub(super) async fn external_authority(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: &TenantName,
        name: &AuthorityName,
    ) -> Result<Option<Authority>, Error> {
        let authority = query::authority(&self.read(permit).await?, tenant, name)?;
        Ok(authority.filter(|authority| authority.sealed_key.is_none()))
    }

    pub(super) async fn check_overlap(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
    ) -> Result<(), Error> {
        if overlaps::may_cross_tenants(permit) {
            return Ok(());
        }
        let reader = self.read(permit).await?;
        let authority = authority.clone();
        // A duplicate of a trusted certificate is rejected as a conflict, whoever the caller is.
        let crosses = run_blocking(move || {
            let is_new = query::authority_by_fingerprint(&reader, &authority.fingerprint)?.is_none();
            Ok(is_new && plan::crosses_tenants(&reader, &authority)?)
        });
        if crosses.await? { Err(overlaps::forbidden("this authority's hierarchy")) } else { Ok(()) }
    }

    /// See [`plan::check_namesakes`].
    async fn check_namesakes(
        &self,
        permit: AuthorizationProof<'_>,
        tenant: TenantName,
        chain: Vec<Vec<u8>>,
    ) -> Result<(), Error> {
        let reader = self.read(permit).await?;
        match run_blocking(move || Ok(plan::check_namesakes(&reader, &tenant, &chain)?)).await {
            Err(Error::Refused(refusal)) => Err(self.count_limit(refusal)),
            checked => checked,
        }
    }

    async fn add_authority(
        &self,
        permit: AuthorizationProof<'_>,
        authority: &Authority,
        operation: Operation,
    ) -> Result<v1::CreateAuthorityResponse, Error> {
        self.check_namesakes(permit, authority.tenant.clone(), vec![authority.der.clone()]).await?;
        let revision = self.change_idempotently(permit, operation).await?.revision.0;
        Ok(v1::CreateAuthorityResponse { authority: Some(authority.into()), revision, ..Default::default() })
    }

    pub(super) async fn list_authorities(
        &self,
        request: v1::ListAuthoritiesRequest,
    ) -> Result<v1::ListAuthoritiesResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(AdminAction::ListAuthorities, &tenant).await?;
        let items = query::list_authorities(&reader, &tenant)?;
        Ok(v1::ListAuthoritiesResponse {
            authorities: items.iter().map(Into::into).collect(),
            revision: reader.applied(),
        })
    }

    /// Returns the authority's certificate as DER.
    ///
    /// The certificate is public, but a scoped call stays within its tenant. Its name and key never change,
    /// so a local read suffices.
    pub(super) async fn authority_root(
        &self,
        request: v1::AuthorityName,
    ) -> Result<v1::AuthorityRootResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = parse("name", &request.name)?;
        let authority = query::authority(&self.state.stale_read()?, &tenant, &name)?;
        let authority =
            authority.filter(|_| self.caller().scope().is_none_or(|scope| *scope == tenant)).ok_or_else(
                || Error::NotFound { what: ObjectKind::Authority, value: format!("{tenant}/{name}") },
            )?;
        Ok(v1::AuthorityRootResponse { certificate: authority.der.into() })
    }
}

/// Refuses a certificate that cannot be that of an external authority.
pub(super) fn check_trustable(authority: &Authority, now: Millis) -> Result<(), Error> {
    let parsed = device::parse(&authority.der)?;
    if !parsed.is_ca {
        let remedy = "its basic constraints must include CA:TRUE; \
                          to register a device certificate, use `revoqctl certificate register`";
        return Err(Error::invalid("certificate", parsed.subject_text, remedy));
    }
    if parsed.not_after < now {
        let remedy = format!("it expired at {}; trust a valid authority", parsed.not_after);
        return Err(Error::invalid("certificate", parsed.subject_text, remedy));
    }
    if x509::CertificateSummary::of(&authority.der)
        .is_some_and(|ca| !ca.may_sign_certificates && !ca.is_self_issued())
    {
        let remedy = "its key usage lacks keyCertSign, so it may not sign certificates; have it reissued";
        return Err(Error::invalid("certificate", parsed.subject_text, remedy));
    }
    Ok(())
}

pub(super) fn row(
    tenant: TenantName,
    name: AuthorityName,
    der: Vec<u8>,
    sealed_key: Option<Vec<u8>>,
    created: Millis,
) -> Result<Authority, Error> {
    let parsed = device::parse(&der)?;
    Ok(Authority {
        tenant,
        name,
        status: Status::ACTIVE,
        fingerprint: Fingerprint::of(&der),
        der,
        not_before: parsed.not_before,
        not_after: parsed.not_after,
        created,
        sealed_key,
        first_use: None,
        changed: None,
        issuers: None,
    })
}

/// Extracts exactly one certificate from DER or PEM input.
pub(super) fn one_certificate(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let mut given = parse_certificates(bytes)?;
    if given.len() > 1 {
        let found = format!("{} certificates", given.len());
        return Err(Error::invalid("certificate", found, "give only the authority's own certificate"));
    }
    Ok(given.remove(0))
}

/// Returns DER input unchanged, or every certificate in PEM input.
pub(super) fn parse_certificates(bytes: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    pem::der_or_all_pem("certificate", pem::CERTIFICATE, bytes)
        .map_err(|error| Error::invalid("certificate", "PEM", error.to_string()))
}
