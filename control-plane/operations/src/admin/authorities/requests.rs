//! Issuing authorities below an external CA: signing requests, and the chains that complete them.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_consensus::StateReader;
use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{Authority, AuthorityName, Millis, State, TenantName};
use revoq_pki::signer::{AuthoritySubject, CheckedChain, device};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::signer::AuthorityKey;
use revoq_rows::{ReadError, Reader};
use revoq_state::authorities::{AuthorityRequest, SubordinateOperation};
use revoq_state::{ExternalKeyStep, Operation, query};

use super::{parse_certificates, row};
use crate::admin::{AdminOperations, changed};

impl AdminOperations {
    /// Returns a signing request. Generates a key only if the name is new, so a retry is harmless.
    pub(crate) async fn request_authority(
        &self,
        request: v1::RequestAuthorityRequest,
    ) -> Result<v1::RequestAuthorityResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let external_key = request.key;
        let permit = self.permit_key(AdminAction::RequestAuthority, &tenant, external_key.as_deref())?;
        let name: AuthorityName = parse("name", &request.name)?;
        let subject =
            (!request.subject.is_empty()).then(|| AuthoritySubject::parse(&request.subject)).transpose()?;
        let reader = self.read(permit).await?;
        let revision = reader.applied();
        let stored_key = query::external_key(&reader, &tenant, &name)?.map(|row| row.key.name);
        if let Some(existing) = self.request_for_existing_key(reader, &tenant, &name).await? {
            let conflict = if subject.is_some_and(|subject| subject.text() != existing.subject) {
                format!("the subject `{}`; omit the subject", existing.subject)
            } else if external_key.is_some() && external_key != stored_key {
                "another key; omit the key".to_owned()
            } else {
                return Ok(v1::RequestAuthorityResponse { request: Some(existing), revision });
            };
            return Err(Error::Precondition(format!(
                "authority `{tenant}/{name}` already has {conflict}, or use another name"
            )));
        }
        let subject = subject.map_or_else(|| AuthoritySubject::parse(&format!("CN={name}")), Ok)?;
        let key = self.signer.new_key(external_key).await?;
        let unsigned = subject.request(key.public.clone())?;
        let csr = unsigned.with_signature(&self.signer.sign_with_new(&key, &unsigned.digest).await?)?;
        let new = AuthorityRequest {
            tenant,
            name,
            csr,
            spki: key.public.spki(),
            sealed_key: key.sealed,
            created: self.now(),
        };
        let request = Some(pending(new.clone())?);
        let operation = match key.external {
            Some(external) => Operation::ExternalKey(ExternalKeyStep::Request(new, external)),
            None => Operation::Subordinate(SubordinateOperation::Request(new)),
        };
        Ok(v1::RequestAuthorityResponse {
            request,
            revision: self.change(permit, operation).await?.revision.0,
        })
    }

    async fn request_for_existing_key(
        &self,
        reader: StateReader,
        tenant: &TenantName,
        name: &AuthorityName,
    ) -> Result<Option<v1::AuthoritySigningRequest>, Error> {
        let Some(authority) = query::authority(&reader, tenant, name)? else {
            return query::authority_request(&reader, tenant, name)?.map(pending).transpose();
        };
        let key = AuthorityKey::of(&reader, &authority)?;
        drop(reader);
        let unsigned = AuthoritySubject::renewal_request(&authority)?;
        let csr = unsigned.with_signature(&self.signer.sign(&key, &unsigned.digest).await?)?;
        message(tenant, name, csr, self.now()).map(Some)
    }

    pub(crate) async fn list_authority_requests(
        &self,
        request: v1::ListAuthoritiesRequest,
    ) -> Result<v1::ListAuthorityRequestsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.read_existing_tenant(AdminAction::ListAuthorityRequests, &tenant).await?;
        let requests = query::authority_requests(&reader, &tenant)?
            .into_iter()
            .map(pending)
            .collect::<Result<_, _>>()?;
        Ok(v1::ListAuthorityRequestsResponse { requests, revision: reader.applied() })
    }

    pub(crate) async fn cancel_authority_request(
        &self,
        request: v1::AuthorityName,
    ) -> Result<v1::ChangeResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = parse("name", &request.name)?;
        let permit = self.permit_in(AdminAction::CancelAuthorityRequest, &tenant)?;
        self.change(permit, Operation::Subordinate(SubordinateOperation::Cancel(tenant, name)))
            .await
            .map(changed)
    }

    /// Installs the chain of a pending request or an existing authority.
    pub(crate) async fn complete_authority(
        &self,
        request: v1::CompleteAuthorityRequest,
    ) -> Result<v1::CreateAuthorityResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let name = parse("name", &request.name)?;
        let permit = self.permit_in(AdminAction::CompleteAuthority, &tenant)?;
        let given = parse_certificates(&request.chain)?;
        let missing = |what: &str| Error::NotFound { what: what.into(), value: format!("{tenant}/{name}") };
        let reader = self.read(permit).await?;
        let (key, spki, current) = match query::authority(&reader, &tenant, &name)? {
            Some(authority) => (
                AuthorityKey::of(&reader, &authority)?,
                device::parse(&authority.der)?.spki,
                Some(authority.der),
            ),
            None => {
                let request = query::authority_request(&reader, &tenant, &name)?;
                let request = request.ok_or_else(|| missing("authority request"))?;
                self.signer.check_drill(&reader, request.created)?;
                (AuthorityKey::of_request(&reader, &request)?, request.spki, None)
            }
        };
        drop(reader);
        let now = self.now();
        let is_new = current.is_none();
        let checked =
            run_blocking(move || Ok(CheckedChain::new(&spki, current.as_deref(), &given, now)?)).await?;
        let signature = self.signer.sign(&key, &checked.trial.digest).await?;
        let chain = run_blocking(move || Ok(checked.finish(&signature)?)).await?;
        if is_new {
            let authority = row(tenant.clone(), name.clone(), chain.certificate.clone(), None, now)?;
            self.check_overlap(permit, &authority).await?;
        }
        let issuers = chain.issuers.iter().map(<[u8]>::to_vec);
        let certificates: Vec<_> = issuers.chain([chain.certificate.clone()]).collect();
        self.check_namesakes(permit, tenant.clone(), certificates).await?;
        let step = SubordinateOperation::Complete(tenant.clone(), name.clone(), chain);
        let revision = self.change(permit, Operation::Subordinate(step)).await?.revision.0;
        self.publisher.prepare_responder(&(tenant.clone(), name.clone())).await;
        let reader = self.read(permit).await?;
        let authority = query::authority(&reader, &tenant, &name)?.ok_or_else(|| missing("authority"))?;
        let denial = query::authority_denial(&reader, &authority)?;
        let warning = denial.map(|denial| format!("its certificates are {} by {denial}", denial.state()));
        let authority = Some((&authority).into());
        let warnings = warning.into_iter().collect();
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
    let ca = identity(&denied.der);
    let mut warnings = Vec::new();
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
