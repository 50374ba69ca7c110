//! Revokes many certificates, devices and serial numbers.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::limits::DISTINGUISHED_NAME_BYTES_MAX;
use revoq_credentials::x509::name_id;
use revoq_credentials::{
    DeviceCredential, Fingerprint, Issuer, Refusal, Revision, RevocationReason, RevokedSerial, Selector,
    Serial, TenantName, Transition,
};
use revoq_pki::signer::device;
use revoq_proto::convert::{parse, values};
use revoq_proto::v1;
use revoq_proto::v1::bulk_revoke_request::entry::Target;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::plan::{self, SerialIssuer};
use revoq_state::query::{self, SelectorMatches};
use revoq_state::{Command, Operation};

use super::BulkPlan;
use crate::access::AuthorizationProof;
use crate::admin::certificates::serials;
use crate::admin::cluster::warnings;
use crate::admin::revocation::transitions::{check_comment, denied_session_filters};
use crate::admin::revocation::{successors, threshold};
use crate::admin::{AdminOperations, ensure_tenant_exists};

impl AdminOperations {
    pub(crate) async fn bulk_revoke(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::BulkRevokeRequest,
    ) -> Result<v1::BulkRevokeResponse, Error> {
        let v1::BulkRevokeRequest { tenant, entries, issuers, reason, comment, dry_run, validate_only } =
            request;
        let tenant: TenantName = parse("tenant", &tenant)?;
        let reason = values::revocation_reason("reason", reason)?;
        let permit = self.access.permit_in(caller, AdminAction::BulkRevoke, &tenant)?;
        self.check_entry_count(entries.len())?;
        check_comment(&comment)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        let (plan, unseen, external) = Default::default();
        let mut planner = RevocationPlanner { tenant, reason, comment, issuers, external, plan, unseen };
        let planner = run_blocking(move || {
            for (index, entry) in (0..).zip(entries) {
                planner.add(&reader, entry.target).or_else(|error| planner.plan.reject(index, error))?;
            }
            Ok(planner)
        });
        let planner = planner.await?;
        let mut response = v1::BulkRevokeResponse {
            unregistered: planner.unseen.len() as u64,
            rejected: planner.plan.rejected.clone(),
            warnings: warnings::of_transition(Transition::Revoke(reason)).into_iter().collect(),
            ..Default::default()
        };
        if validate_only {
            return Ok(response);
        }
        if response.rejected.is_empty() {
            let tenant = planner.tenant.clone();
            let batches = planner.plan.batches.clone();
            let unseen = planner.unseen.clone();
            let comment = planner.comment.clone();
            let planned = move |reader: &dyn Reader| {
                let mut all = ca_revocations(reader, &tenant, &unseen, &comment)?;
                all.extend(batches.into_iter().map(|operations| Operation::Batch {
                    tenant: tenant.clone(),
                    operations,
                    part_of: None,
                }));
                Ok(all)
            };
            response
                .warnings
                .extend(Box::pin(self.check_threshold(permit, "revoke", dry_run, planned)).await?);
        }
        if let Some(serial) = planner.unseen.first().filter(|_| response.rejected.is_empty()) {
            let operation = Operation::RevokeUnseenSerial { serial: serial.clone(), comment: String::new() };
            response.warnings.extend(self.precautions_warning(permit, &operation, dry_run).await?);
        }
        match dry_run {
            true => Box::pin(self.count_revocations(permit, planner, response)).await,
            false => Box::pin(self.commit_revocations(permit, planner, response)).await,
        }
    }

    async fn commit_revocations(
        &self,
        permit: AuthorizationProof<'_>,
        mut planner: RevocationPlanner,
        mut response: v1::BulkRevokeResponse,
    ) -> Result<v1::BulkRevokeResponse, Error> {
        let plan = std::mem::take(&mut planner.plan);
        let planner = Arc::new(planner);
        let mut revoked = Vec::new();
        if plan.rejected.is_empty() {
            // These come first, so that the fence of each batch covers the certificates below them.
            self.revoke_cas(permit, &planner, &mut revoked).await?;
        }
        let done = self.commit_plan(permit, &planner.tenant, "revoke", plan).await?;
        response.revision = done.revision.0;
        response.credentials = done.changed;
        response.unchanged = done.unchanged;
        // From now on, no further CA certificate with one of these numbers can be added.
        if self.revoke_cas(permit, &planner, &mut revoked).await? {
            response.revision = self.covering_revision(permit).await?.0;
        }
        response.warnings.extend(revoked.iter().map(ca_warning));
        Ok(response)
    }

    /// Commits the revocations of CA certificates that are not in `revoked` yet. Returns whether there were any.
    async fn revoke_cas(
        &self,
        permit: AuthorizationProof<'_>,
        planner: &Arc<RevocationPlanner>,
        revoked: &mut Vec<Operation>,
    ) -> Result<bool, Error> {
        if planner.unseen.is_empty() {
            return Ok(false);
        }
        let reader = self.read(permit).await?;
        let planner = Arc::clone(planner);
        let before = revoked.len();
        for operation in run_blocking(move || planner.ca_revocations(&reader)).await? {
            if !revoked.contains(&operation) {
                match self.change(permit, operation.clone()).await {
                    Ok(_) | Err(Error::Refused(Refusal::Illegal { .. })) => revoked.push(operation),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(revoked.len() > before)
    }

    async fn count_revocations(
        &self,
        permit: AuthorizationProof<'_>,
        planner: RevocationPlanner,
        mut response: v1::BulkRevokeResponse,
    ) -> Result<v1::BulkRevokeResponse, Error> {
        let reader = self.read(permit).await?;
        let actor = permit.caller().to_string();
        let time = self.state.clock.stamp();
        let applied = run_blocking(move || {
            let revision = Revision(reader.applied() + 1);
            let apply =
                |operation| revoq_state::apply(&reader, revision, &Command::new(&actor, time, operation));
            let mut filters = Vec::new();
            for operation in planner.ca_revocations(&reader)? {
                response.warnings.push(ca_warning(&operation));
                let event = apply(operation)?.event;
                filters.extend(event.iter().flat_map(denied_session_filters));
                response.warnings.extend(successors::warning(successors::count(
                    &reader,
                    event.as_ref(),
                    &mut filters,
                )?));
            }
            for operations in planner.plan.batches {
                let applied =
                    apply(Operation::Batch { tenant: planner.tenant.clone(), operations, part_of: None })?;
                let outcome = applied.result?;
                response.credentials += outcome.changed;
                response.unchanged += outcome.unchanged;
                filters.extend(applied.event.iter().flat_map(denied_session_filters));
            }
            Ok((filters, response))
        });
        let (filters, mut response) = applied.await?;
        response.sessions = self.count_for_dry_run(permit, filters, &mut response.warnings).await;
        Ok(response)
    }
}

fn ca_warning(operation: &Operation) -> String {
    format!(
        "{} is a CA certificate, so its revocation applies to every certificate below it",
        operation.subject()
    )
}

/// Turns entries into operations. Certificates are selected by id, which no other tenant can come to hold.
struct RevocationPlanner {
    tenant: TenantName,
    reason: RevocationReason,
    comment: String,
    issuers: Vec<v1::bulk_revoke_request::Issuer>,
    /// The external CAs that match the issuer at each position.
    external: HashMap<u32, Vec<SerialIssuer>>,
    plan: BulkPlan,
    /// The serial numbers that no registered certificate has.
    unseen: Vec<RevokedSerial>,
}

impl RevocationPlanner {
    fn add(&mut self, reader: &dyn Reader, target: Option<Target>) -> Result<(), Error> {
        match target {
            Some(Target::Fingerprint(bytes)) => {
                self.add_fingerprint(reader, values::fingerprint("fingerprint", &bytes)?)
            }
            Some(Target::Device(name)) => {
                let selector =
                    Selector::Device { tenant: self.tenant.clone(), name: parse("device", &name)? };
                let credentials = query::select(reader, &selector)?.fingerprints().len();
                self.revoke(selector, 1 + credentials);
                Ok(())
            }
            Some(Target::Serial(of)) => {
                self.add_serial(reader, of.issuer, values::serial("serial", &of.number)?)
            }
            None => Err(Error::invalid("target", "", "give a fingerprint, a device or a serial number")),
        }
    }

    fn add_fingerprint(&mut self, reader: &dyn Reader, fingerprint: Fingerprint) -> Result<(), Error> {
        let found = match query::select(reader, &Selector::Fingerprint(fingerprint)) {
            Ok(SelectorMatches::Credentials { mut credentials, .. }) => credentials.pop(),
            Err(revoq_state::Error::Read(error)) => return Err(error.into()),
            _ => None,
        };
        match found {
            Some(DeviceCredential::Certificate(certificate)) if certificate.tenant == self.tenant => {
                self.revoke(Selector::Id(certificate.id), 1);
                Ok(())
            }
            _ => Err(Error::Precondition(format!(
                "tenant {} has no certificate with fingerprint {fingerprint}",
                self.tenant
            ))),
        }
    }

    fn add_serial(&mut self, reader: &dyn Reader, position: u32, serial: Serial) -> Result<(), Error> {
        let given = self.issuers.get(position as usize);
        let given =
            given.ok_or_else(|| Error::invalid("issuer", position, "give a position in `issuers`"))?;
        let (issuer, signer) = match &given.certificate[..] {
            [] if (1..=DISTINGUISHED_NAME_BYTES_MAX).contains(&given.name.len()) => {
                (Issuer::Text(given.name.clone()), None)
            }
            [] => {
                return Err(Error::invalid(
                    "issuer",
                    &given.name,
                    "give a distinguished name or a certificate",
                ));
            }
            der => (Issuer::Der(device::parse(der)?.subject), Some(der)),
        };
        let registered = serials::registered_with_serial(reader, &self.tenant, &issuer, signer, &serial)?;
        if !registered.is_empty() {
            registered.iter().for_each(|certificate| self.revoke(Selector::Id(certificate.id), 1));
            return Ok(());
        }
        let external = match self.external.entry(position) {
            Entry::Occupied(cached) => cached.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(plan::serial_issuers(reader, Some(&self.tenant), &issuer, signer)?)
            }
        };
        let [SerialIssuer { tenant, name, key }] = &external[..] else {
            return Err(Error::Precondition(format!(
                "no registered certificate has serial number {serial}, and its issuer does not identify one \
                 external authority; check the number and that the issuer is trusted, and give the issuer as a \
                 certificate if several have its name"
            )));
        };
        let tenant = tenant.clone();
        let issuer = name.clone();
        let issuer_key = key.clone();
        let serial = RevokedSerial { tenant, issuer, serial, issuer_key, reason: self.reason };
        self.unseen.push(serial.clone());
        self.plan.push(Operation::RevokeUnseenSerial { serial, comment: self.comment.clone() }, 1);
        Ok(())
    }

    fn revoke(&mut self, selector: Selector, cost: usize) {
        let transition = Transition::Revoke(self.reason);
        let comment = self.comment.clone();
        self.plan.push(Operation::Transition { selector, transition, comment }, cost);
    }

    fn ca_revocations(&self, reader: &dyn Reader) -> Result<Vec<Operation>, Error> {
        ca_revocations(reader, &self.tenant, &self.unseen, &self.comment)
    }
}

/// The operations for serial numbers of known CA certificates. Only these must reach the broker nodes,
/// because certificates below them are already registered.
fn ca_revocations(
    reader: &dyn Reader,
    tenant: &TenantName,
    unseen: &[RevokedSerial],
    comment: &str,
) -> Result<Vec<Operation>, Error> {
    let known = threshold::known_cas(reader, tenant)?;
    let of_cas = unseen.iter().filter(|one| known.contains(&(name_id(&one.issuer), one.serial.clone())));
    Ok(of_cas
        .map(|one| Operation::RevokeSerial { serial: one.clone(), comment: comment.to_owned() })
        .collect())
}
