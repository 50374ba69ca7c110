//! Issuing authorities below an external CA: signing requests, and the chains that complete them.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{Authority, AuthorityName, Millis, State, TenantName};
use revoq_pki::signer::{AuthoritySubject, sealed_key};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{ReadError, Reader};
use revoq_state::authorities::{AuthorityRequest, SubordinateOperation};
use revoq_state::{Operation, query};

use super::{parse_certificates, row};
use crate::admin::{AdminOperations, changed};

impl AdminOperations {
    /// Returns a signing request. Generates a key only if the name is new, so a retry is harmless.
    pub(crate) async fn request_authority(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RequestAuthorityRequest,
    ) -> Result<v1::RequestAuthorityResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name: AuthorityName = parse("name", &request.name)?;
        let permit = self.access.permit_in(caller, AdminAction::RequestAuthority, &tenant)?;
        let subject =
            (!request.subject.is_empty()).then(|| AuthoritySubject::parse(&request.subject)).transpose()?;
        let reader = self.read(permit).await?;
        if let Some(existing) = self.request_for_existing_key(&reader, &tenant, &name)? {
            if subject.is_some_and(|subject| subject.text() != existing.subject) {
                return Err(Error::Precondition(format!(
                    "authority `{tenant}/{name}` already has the subject `{}`; omit the subject, or use another name",
                    existing.subject
                )));
            }
            return Ok(v1::RequestAuthorityResponse { request: Some(existing), revision: reader.applied() });
        }
        drop(reader);
        let subject = subject.map_or_else(|| AuthoritySubject::parse(&format!("CN={name}")), Ok)?;
        let new = self.signer.new_request(tenant, name, subject, self.now())?;
        let request = Some(pending(new.clone())?);
        let outcome = self.change(permit, Operation::Subordinate(SubordinateOperation::Request(new))).await?;
        Ok(v1::RequestAuthorityResponse { request, revision: outcome.revision.0 })
    }

    fn request_for_existing_key(
        &self,
        reader: &dyn Reader,
        tenant: &TenantName,
        name: &AuthorityName,
    ) -> Result<Option<v1::AuthoritySigningRequest>, Error> {
        match query::authority(reader, tenant, name)? {
            Some(authority) => {
                message(tenant, name, self.signer.renewal_request(&authority)?, self.now()).map(Some)
            }
            None => query::authority_request(reader, tenant, name)?.map(pending).transpose(),
        }
    }

    pub(crate) async fn list_authority_requests(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListAuthoritiesRequest,
    ) -> Result<v1::ListAuthorityRequestsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(caller, AdminAction::ListAuthorityRequests, &tenant).await?;
        let requests = query::authority_requests(&reader, &tenant)?
            .into_iter()
            .map(pending)
            .collect::<Result<_, _>>()?;
        Ok(v1::ListAuthorityRequestsResponse { requests, revision: reader.applied() })
    }

    pub(crate) async fn cancel_authority_request(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::AuthorityName,
    ) -> Result<v1::ChangeResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let permit = self.access.permit_in(caller, AdminAction::CancelAuthorityRequest, &tenant)?;
        self.change(permit, Operation::Subordinate(SubordinateOperation::Cancel(tenant, name)))
            .await
            .map(changed)
    }

    /// Installs the chain of a pending request or an existing authority.
    pub(crate) async fn complete_authority(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::CompleteAuthorityRequest,
    ) -> Result<v1::CreateAuthorityResponse, Error> {
        let (tenant, name) = (parse("tenant", &request.tenant)?, parse("name", &request.name)?);
        let permit = self.access.permit_in(caller, AdminAction::CompleteAuthority, &tenant)?;
        let given = parse_certificates(&request.chain)?;
        let missing = |what| Error::NotFound { what, value: format!("{tenant}/{name}") };
        let reader = self.read(permit).await?;
        let (key, current) = match query::authority(&reader, &tenant, &name)? {
            Some(authority) => (sealed_key(&authority)?.to_vec(), Some(authority.der)),
            None => {
                let request = query::authority_request(&reader, &tenant, &name)?;
                (request.ok_or_else(|| missing("authority request"))?.sealed_key, None)
            }
        };
        drop(reader);
        let (signer, now, is_new) = (self.signer.clone(), self.now(), current.is_none());
        let chain =
            run_blocking(move || Ok(signer.verify_chain(&key, current.as_deref(), &given, now)?)).await?;
        if is_new {
            let authority = row(tenant.clone(), name.clone(), chain.certificate.clone(), None, now)?;
            self.check_overlap(permit, &authority).await?;
        }
        let step = SubordinateOperation::Complete(tenant.clone(), name.clone(), chain);
        let revision = self.change(permit, Operation::Subordinate(step)).await?.revision.0;
        let reader = self.read(permit).await?;
        let authority = query::authority(&reader, &tenant, &name)?.ok_or_else(|| missing("authority"))?;
        let denial = query::authority_denial(&reader, &authority)?;
        let warning = denial.map(|denial| format!("its certificates are {} by {denial}", denial.state()));
        let (authority, warnings) = (Some((&authority).into()), warning.into_iter().collect());
        Ok(v1::CreateAuthorityResponse { authority, revision, warnings, linked: 0 })
    }
}

/// Names the issuing authorities below an external one that is being denied, because its count omits their
/// certificates. A caller that is bound to a tenant learns only of its own.
pub(super) fn subordinate_warnings(
    reader: &dyn Reader,
    caller: &AuthenticatedCaller,
    denied: &Authority,
) -> Result<Vec<String>, ReadError> {
    let identity = |der: &[u8]| CertificateSummary::of(der).map(|ca| (ca.subject, ca.public_key));
    let (ca, mut warnings) = (identity(&denied.der), Vec::new());
    for below in query::all_authorities(reader)? {
        if below.state >= State::Revoked || below.chain().skip(1).all(|issuer| identity(issuer) != ca) {
            continue;
        }
        let effect = match caller.bound_to() {
            _ if below.tenant == denied.tenant => "this applies to all its certificates too",
            None => "a denial never crosses tenants, so suspend or revoke it in its tenant",
            Some(_) => continue,
        };
        warnings.push(format!("authority {}/{} issues below this one: {effect}", below.tenant, below.name));
    }
    Ok(warnings)
}

fn pending(request: AuthorityRequest) -> Result<v1::AuthoritySigningRequest, Error> {
    message(&request.tenant, &request.name, request.csr, request.created)
}

fn message(
    tenant: &TenantName,
    name: &AuthorityName,
    csr: Vec<u8>,
    created: Millis,
) -> Result<v1::AuthoritySigningRequest, Error> {
    Ok(v1::AuthoritySigningRequest {
        tenant: tenant.to_string(),
        name: name.to_string(),
        subject: AuthoritySubject::of_request(&csr)?.text(),
        csr: csr.into(),
        created_ms: created.0,
    })
}
