//! Revokes many certificates, devices and serial numbers.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use revoq_api::AdminAction;
use revoq_credentials::limits::DISTINGUISHED_NAME_BYTES_MAX;
use revoq_credentials::x509::name_id;
use revoq_credentials::{
    Certificate, DeviceCredential, Feature, Fingerprint, Issuer, Outcome, RevocationReason, RevokedSerial,
    Selector, Serial, TenantName, Transition,
};
use revoq_pki::signer::device;
use revoq_proto::convert::{parse, values};
use revoq_proto::v1;
use revoq_proto::v1::bulk_revoke_request::entry::Target;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::Operation;
use revoq_state::plan::{self, SerialIssuer};
use revoq_state::query::{self, SelectorMatches};

use super::BulkPlan;
use crate::access::AuthorizationProof;
use crate::admin::certificates::serials;
use crate::admin::pipeline::{Plan, threshold};
use crate::admin::revocation::transitions::{check_comment, check_reason};
use crate::admin::{AdminOperations, ensure_tenant_exists, random_id};

impl AdminOperations {
    pub(crate) async fn bulk_revoke(
        &self,
        request: v1::BulkRevokeRequest,
    ) -> Result<v1::BulkRevokeResponse, Error> {
        let v1::BulkRevokeRequest { tenant, entries, issuers, reason, comment, dry_run, validate_only } =
            request;
        let tenant: TenantName = parse("tenant", &tenant)?;
        let reason = values::revocation_reason("reason", reason)?;
        check_reason(Transition::Revoke(reason))?;
        let permit = self.permit_in(AdminAction::BulkRevoke, &tenant)?;
        self.check_entry_count(entries.len())?;
        check_comment(&comment)?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        let (plan, unseen, external) = Default::default();
        let mut planner =
            RevocationPlanner { tenant, reason, comment, issuers, external, plan, unseen, may_cut: false };
        let planner = run_blocking(move || {
            for (index, entry) in (0..).zip(entries) {
                planner.add(&reader, entry.target).or_else(|error| planner.plan.reject(index, error))?;
            }
            Ok((planner.ca_revocations(&reader)?, planner))
        });
        let (of_cas, planner) = planner.await?;
        let response = v1::BulkRevokeResponse {
            unregistered: planner.unseen.len() as u64,
            rejected: planner.plan.rejected.clone(),
            warnings: self.warning_of_compromise(Transition::Revoke(reason))?.into_iter().collect(),
            ..Default::default()
        };
        match validate_only {
            true => Ok(response),
            false => Box::pin(self.execute_revocations(permit, planner, of_cas, dry_run, response)).await,
        }
    }

    async fn execute_revocations(
        &self,
        permit: AuthorizationProof<'_>,
        mut planner: RevocationPlanner,
        mut of_cas: Vec<Operation>,
        dry_run: bool,
        mut response: v1::BulkRevokeResponse,
    ) -> Result<v1::BulkRevokeResponse, Error> {
        if !dry_run {
            self.check_entries(permit, &planner.tenant, "revoke", &planner.plan).await?;
        }
        // The record of the parts lets the fence add up their sessions. A repeat must store nothing.
        let is_recorded =
            planner.may_cut && planner.plan.batches.len() > 1 && self.state.is_in_use(Feature::Format8);
        let part_of = is_recorded.then(random_id).transpose()?;
        // The CAs come first, so that the fence of each batch covers the certificates below them.
        let batches = std::mem::take(&mut planner.plan).into_batches(&planner.tenant, part_of);
        let plan = Plan::of(of_cas.iter().cloned().chain(batches)).with_preparations(of_cas.len());
        let done = self.execute(permit, plan.permanent(response.rejected.is_empty()), dry_run).await?;
        let mut revision = done.outcome.revision;
        response.warnings.extend(done.warnings);
        if let Some(serial) = planner.unseen.first().filter(|_| response.rejected.is_empty()) {
            let operation = Operation::RevokeUnseenSerial { serial: serial.clone(), comment: String::new() };
            let precautions = self.precautions_warning(permit, &operation, dry_run).await?;
            // From now on, no further CA certificate with one of these numbers can be added.
            let reader = self.read(permit).await?;
            let mut late = run_blocking(move || planner.ca_revocations(&reader)).await?;
            late.retain(|operation| !of_cas.contains(operation));
            if !dry_run && (precautions.is_some() || !late.is_empty()) {
                self.execute(permit, Plan::of(late.clone()).with_preparations(late.len()), false).await?;
                revision = self.covering_revision(permit).await?;
            }
            of_cas.extend(late);
            response.warnings.extend(precautions);
        }
        response.warnings.extend(of_cas.iter().map(ca_warning));
        let Outcome { changed: credentials, unchanged, .. } = done.outcome;
        Ok(v1::BulkRevokeResponse {
            revision: revision.0,
            credentials,
            unchanged,
            sessions: done.sessions,
            ..response
        })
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
    /// Whether an entry is not denied yet, and can therefore have sessions.
    may_cut: bool,
}

impl RevocationPlanner {
    fn add(&mut self, reader: &dyn Reader, target: Option<Target>) -> Result<(), Error> {
        match target {
            Some(Target::Fingerprint(bytes)) => {
                self.add_fingerprint(reader, values::fingerprint("fingerprint", &bytes)?)
            }
            Some(Target::Device(name)) => {
                let name = parse("device", &name)?;
                let device = query::device(reader, &self.tenant, &name)?;
                self.may_cut |= device.is_some_and(|device| !device.status.state.is_denied());
                let selector = Selector::Device { tenant: self.tenant.clone(), name };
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
                self.revoke_certificate(&certificate);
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
            registered.iter().for_each(|certificate| self.revoke_certificate(certificate));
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

    fn revoke_certificate(&mut self, certificate: &Certificate) {
        self.may_cut |= !certificate.status.state.is_denied();
        self.revoke(Selector::Id(certificate.id), 1);
    }

    fn revoke(&mut self, selector: Selector, cost: usize) {
        let transition = Transition::Revoke(self.reason);
        let comment = self.comment.clone();
        self.plan.push(Operation::Transition { selector, transition, comment }, cost);
    }

    /// The operations for serial numbers of known CA certificates. Only these must reach the broker nodes, because
    /// certificates below them are already registered.
    fn ca_revocations(&self, reader: &dyn Reader) -> Result<Vec<Operation>, Error> {
        let known = if self.unseen.is_empty() {
            Default::default()
        } else {
            threshold::known_cas(reader, &self.tenant)?
        };
        let of_cas =
            self.unseen.iter().filter(|one| known.contains(&(name_id(&one.issuer), one.serial.clone())));
        Ok(of_cas
            .map(|one| Operation::RevokeSerial { serial: one.clone(), comment: self.comment.clone() })
            .collect())
    }
}
