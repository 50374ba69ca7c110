//! Certificates that devices request for themselves, through a broker node.

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use revoq_api::AuthenticatedCaller;
use revoq_consensus::StateReader;
use revoq_credentials::{Authority, CertificateId, Fingerprint, Outcome, Refusal};
use revoq_pki::signer::renewal::signing_request;
use revoq_proto::convert::{parse, values};
use revoq_proto::v1;
use revoq_proto::v1::enrol_request::Proof;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::Operation;
use revoq_state::certificates::renewal::{RenewalCommand, RenewalProof};
use revoq_state::query::{self, renewals};

use super::NodeOperations;
use crate::access::AuthorizationProof;
use crate::admin::certificates::PreparedCertificate;

impl NodeOperations {
    /// Renews a certificate or redeems an enrolment token. The certificate leaves this replica only after it
    /// is committed, because broker nodes accept issued certificates without a lookup.
    #[boxed]
    pub async fn enrol(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::EnrolRequest,
    ) -> Result<v1::EnrolmentCertificates, Error> {
        let operations = &self.operations;
        let permit = AuthorizationProof::node(caller);
        let proof = match &request.proof {
            Some(Proof::Certificate(bytes)) => {
                RenewalProof::Certificate(values::fingerprint("certificate", bytes)?)
            }
            Some(Proof::Token(text)) => RenewalProof::Token(Fingerprint::of(text.as_bytes())),
            None => return Err(Error::invalid("proof", "", "send a certificate's fingerprint or a token")),
        };
        let reader = operations.read(permit).await?;
        let nodes = self.clone();
        let node = caller.clone();
        let (prepared, mut outcome) =
            run_blocking(move || nodes.prepare(&reader, &node, proof, &request)).await?;
        if outcome.changed > 0 {
            let certificate = Box::new(operations.sign_prepared(&prepared).await?.certificate);
            // A device that uses only EST is in no usage report.
            if let RenewalProof::Certificate(used) = proof {
                operations.cluster.supersede_predecessors(vec![used]).await?;
            }
            outcome = operations.change(permit, RenewalCommand::Issue { certificate, proof }.into()).await?;
            operations.access.metrics.certificates_issued.inc_by(outcome.changed);
        }
        let id =
            outcome.certificate.ok_or_else(|| Error::corrupt("an outcome", "it names no certificate"))?;
        Ok(v1::EnrolmentCertificates { certificates: chain(&operations.read(permit).await?, &id)? })
    }

    /// Prepares a certificate, and returns it with the outcome of a dry run. Devices retry indefinitely, so requests
    /// that change nothing must reach neither the signer nor the log.
    fn prepare(
        &self,
        reader: &StateReader,
        caller: &AuthenticatedCaller,
        proof: RenewalProof,
        request: &v1::EnrolRequest,
    ) -> Result<(PreparedCertificate, Outcome), Error> {
        let operations = &self.operations;
        let now = self.operations.now();
        let applicant = renewals::applicant(reader, &proof, now)?;
        if !request.tenant.is_empty() && request.tenant != applicant.tenant.as_str() {
            return Err(Error::Precondition(
                "the device does not belong to the tenant in the URL".to_owned(),
            ));
        }
        let request = signing_request(reader, applicant, &request.csr, now)?;
        let prepared = operations.prepare_certificate(reader, request)?;
        let certificate = Box::new(prepared.certificate.draft()?);
        let issue = Operation::from(RenewalCommand::Issue { certificate, proof });
        let result = operations.outcome_in(reader, AuthorizationProof::node(caller), issue)?;
        if let Err(Refusal::Limit { name, .. }) = &result {
            operations.state.counts.state_limit(name);
        }
        Ok((prepared, result?))
    }

    /// Returns the chains of the authorities that may issue a tenant's renewed certificates.
    #[boxed]
    pub async fn renewal_issuers(
        &self,
        request: &v1::RenewalTenant,
    ) -> Result<v1::EnrolmentCertificates, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let reader = self.operations.state.read().await?;
        let policy = renewals::policy(&reader, &tenant)?;
        let may_issue = |authority: &&Authority| {
            authority.sealed_key.is_some()
                && !authority.status.state.is_denied()
                && policy.iter().any(|policy| policy.authority.iter().all(|name| *name == authority.name))
        };
        let mut certificates: Vec<Bytes> = Vec::new();
        for der in
            query::list_authorities(&reader, &tenant)?.iter().filter(may_issue).flat_map(Authority::chain)
        {
            if certificates.iter().all(|known| known != der) {
                certificates.push(Bytes::copy_from_slice(der));
            }
        }
        if certificates.is_empty() {
            return Err(Error::Precondition(format!(
                "tenant {tenant} has renewal disabled, or no issuing authority"
            )));
        }
        Ok(v1::EnrolmentCertificates { certificates })
    }
}

/// Returns an issued certificate, followed by its issuers.
fn chain(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<Bytes>, Error> {
    let leaf = query::certificate_by_id(reader, id)?;
    let leaf = leaf.ok_or_else(|| Error::NotFound { what: "certificate".into(), value: id.to_string() })?;
    let issuer = query::certificate_statuses(reader, &leaf)?.authority;
    let issuers = issuer.iter().flat_map(Authority::chain).map(Bytes::copy_from_slice);
    Ok([leaf.der.into()].into_iter().chain(issuers).collect())
}
