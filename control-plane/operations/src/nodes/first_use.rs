//! Registers the certificates that broker nodes do not know, if the rule of an external authority accepts them
//! or this cluster issued them.

use async_recursion::async_recursion as boxed;
use revoq_api::AuthenticatedCaller;
use revoq_credentials::{DeviceName, Fingerprint, Millis, Revision, TenantName, UnregisteredCertificate};
use revoq_pki::signer::device;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::cluster::ACTOR;
use revoq_replica::crl_sources::named_sources;
use revoq_replica::diagnostics::unrecorded;
use revoq_state::apply::BatchDryRun;
use revoq_state::authorities::UnrecordedCertificate;
use revoq_state::plan::{self, FirstUsePlanner};
use revoq_state::revocation::crl::CrlSourceConfig;
use revoq_state::{Command, NewCertificate, Operation, query};
use tracing::info;

use super::NodeOperations;
use super::registrations::{FailedRegistrations, PlannedRegistration};
use super::workers::{LookupSnapshot, check_count};
use crate::admin::certificates::first_use::plan_registration;

/// The progress of one call.
struct FirstUseBatch {
    planner: FirstUsePlanner,
    /// The time of the dry runs.
    stamp: Millis,
    /// In the order of the request.
    leaves: Vec<SubmittedLeaf>,
    planned: Vec<PlannedRegistration>,
    failed: FailedRegistrations,
    /// The issued certificates that no recovery can have lost.
    unrecorded: Vec<UnrecordedCertificate>,
    /// The CRLs that the certificates name and that their tenants do not follow, each with the positions of its leaves.
    named: Vec<(TenantName, CrlSourceConfig, Vec<usize>)>,
}

struct SubmittedLeaf {
    fingerprint: Fingerprint,
    /// The device that the certificate would belong to. It is not set for one that was already registered.
    device: Option<v1::DeviceName>,
    /// Why no rule accepts the certificate.
    refusal: Option<(v1::Cause, String)>,
}

impl NodeOperations {
    /// Verifies and registers certificates, and returns a lookup of each. If two broker nodes submit a
    /// certificate concurrently, both get the same registration.
    #[boxed]
    pub async fn register_on_first_use(
        &self,
        caller: &AuthenticatedCaller,
        requests: Vec<v1::FirstUseRequest>,
    ) -> Result<Vec<Result<v1::LookUpResponse, Error>>, Error> {
        check_count(requests.len())?;
        let state = &self.operations.state;
        let mut batch = self.plan_first_use(requests.clone()).await?;
        let mut refused = FailedRegistrations::new();
        let mut is_followed = false;
        for (tenant, config, leaves) in std::mem::take(&mut batch.named) {
            match self.operations.crls.follow_named(&tenant, &config).await {
                Ok(follows) => is_followed |= follows,
                Err(Error::Refused(refusal)) => {
                    refused.extend(leaves.into_iter().map(|index| (index, refusal.clone().into())));
                }
                Err(error) => return Err(error),
            }
        }
        if is_followed {
            batch = self.plan_first_use(requests).await?;
        }
        batch.planned.retain(|planned| !refused.contains_key(&planned.index));
        batch.failed.extend(refused);
        // The evidence comes first, because a certificate that has a row looks like any other.
        for found in std::mem::take(&mut batch.unrecorded) {
            unrecorded::raise(&self.operations.cluster, &self.operations.messages, found).await?;
        }
        let planned = std::mem::take(&mut batch.planned);
        let reader = if planned.is_empty() {
            state.stale_read()?
        } else {
            batch.failed.extend(Box::pin(self.commit_registrations(caller, planned)).await?);
            state.read().await?
        };
        let finished = self.on_worker(reader, move |snapshot| {
            Ok((batch.planner.missing_links(snapshot.reader)?, batch.respond(snapshot)))
        });
        let (links, responses) = finished.await?;
        self.operations.cluster.write_links(&caller.to_string(), links).await?;
        Ok(responses)
    }

    async fn plan_first_use(&self, requests: Vec<v1::FirstUseRequest>) -> Result<FirstUseBatch, Error> {
        let reader = self.operations.state.read().await?;
        let stamp = self.operations.state.clock.stamp();
        self.on_worker(reader, move |snapshot| FirstUseBatch::plan(snapshot, requests, stamp)).await
    }
}

impl FirstUseBatch {
    fn plan(
        snapshot: &LookupSnapshot<'_>,
        requests: Vec<v1::FirstUseRequest>,
        stamp: Millis,
    ) -> Result<FirstUseBatch, Error> {
        let planner = FirstUsePlanner::new(snapshot.reader)?;
        let failed = FailedRegistrations::new();
        let mut batch = FirstUseBatch {
            planner,
            stamp,
            leaves: Vec::new(),
            planned: Vec::new(),
            failed,
            unrecorded: Vec::new(),
            named: Vec::new(),
        };
        // Rejected devices retry indefinitely, so a dry run keeps them from filling the log.
        let mut dry_run = BatchDryRun::new(snapshot.reader, Revision(snapshot.revision + 1), stamp);
        for (index, request) in requests.into_iter().enumerate() {
            let chain = UnregisteredCertificate::from_chain(request.chain.into_iter().map(Into::into))
                .ok_or_else(|| {
                    Error::invalid("chain", "", "send the chain that the client presented, leaf first")
                })?;
            batch.leaves.push(SubmittedLeaf {
                fingerprint: Fingerprint::of(&chain.leaf),
                device: None,
                refusal: None,
            });
            if let Err(error) = batch.plan_one(snapshot, &mut dry_run, index, chain) {
                batch.failed.insert(index, error);
            }
        }
        Ok(batch)
    }

    fn plan_one(
        &mut self,
        snapshot: &LookupSnapshot<'_>,
        dry_run: &mut BatchDryRun<'_>,
        index: usize,
        chain: UnregisteredCertificate,
    ) -> Result<(), Error> {
        let parsed = device::parse(&chain.leaf);
        if let Ok(parsed) = &parsed
            && let Some(issued) = device::describe_issued(snapshot.reader, parsed, &chain.leaf)?
        {
            return self.plan_issued(snapshot, index, issued);
        }
        let leaf = &mut self.leaves[index];
        if query::certificate_by_fingerprint(snapshot.reader, &leaf.fingerprint)?.is_some() {
            return Ok(());
        }
        let matched = match self.planner.match_rule(&chain, snapshot.now) {
            Ok(matched) => matched,
            Err(not_taken) => {
                let (cause, summary) = not_taken.cause();
                leaf.refusal = Some((v1::Cause::with_summary(cause, summary), not_taken.to_string()));
                return Ok(());
            }
        };
        leaf.set_device(&matched.tenant, &matched.device);
        let tenant = matched.tenant.clone();
        let mut uncovered = Vec::new();
        let planned = plan_registration(
            snapshot.reader,
            &mut self.planner,
            matched,
            parsed?,
            chain.leaf,
            &mut uncovered,
        );
        for config in named_sources(snapshot.reader, &tenant, &uncovered)? {
            match self.named.iter_mut().find(|(of, known, _)| *of == tenant && *known == config) {
                Some((.., leaves)) => leaves.push(index),
                None => self.named.push((tenant.clone(), config, vec![index])),
            }
        }
        let operation = planned?;
        dry_run.add(std::slice::from_ref(&operation))?;
        self.planned.push(PlannedRegistration { index, tenant, operation });
        Ok(())
    }

    /// Records an issued certificate that has no row: a recovery lost it, or the key was used outside this cluster.
    fn plan_issued(
        &mut self,
        snapshot: &LookupSnapshot<'_>,
        index: usize,
        issued: NewCertificate,
    ) -> Result<(), Error> {
        if query::restored(snapshot.reader)?.is_some() {
            return Err(Error::Unavailable("the cluster is being restored".to_owned()));
        }
        self.leaves[index].set_device(&issued.tenant, &issued.device);
        let tenant = issued.tenant.clone();
        self.unrecorded.extend(plan::evidence_of_theft(snapshot.reader, &issued, snapshot.now)?);
        let command =
            Command::new(ACTOR, self.stamp, Operation::RecordCertificate { certificate: Box::new(issued) });
        let dry_run = revoq_state::apply(snapshot.reader, Revision(snapshot.revision + 1), &command)?;
        if dry_run.result?.changed > 0 {
            self.planned.push(PlannedRegistration { index, tenant, operation: command.operation });
        }
        Ok(())
    }

    fn respond(self, snapshot: &LookupSnapshot<'_>) -> Vec<Result<v1::LookUpResponse, Error>> {
        let FirstUseBatch { leaves, mut failed, .. } = self;
        leaves
            .into_iter()
            .enumerate()
            .map(|(index, leaf)| leaf.respond(snapshot, failed.remove(&index)))
            .collect()
    }
}

impl SubmittedLeaf {
    fn set_device(&mut self, tenant: &TenantName, device: &DeviceName) {
        self.device = Some(v1::DeviceName { tenant: tenant.to_string(), name: device.to_string() });
    }

    fn respond(
        self,
        snapshot: &LookupSnapshot<'_>,
        failure: Option<Error>,
    ) -> Result<v1::LookUpResponse, Error> {
        let refusal = match failure {
            None => self.refusal,
            Some(error @ (Error::Refused(_) | Error::LowDisk)) => Some((
                v1::Cause::with_summary(error.cause(), "certificate not registered".to_owned()),
                error.to_string(),
            )),
            Some(error) => return Err(error),
        };
        let mut response = snapshot.certificate(&self.fingerprint)?;
        match (&response.certificate, refusal) {
            (None, Some((cause, refusal))) => {
                response = v1::LookUpResponse {
                    refusal,
                    typed_cause: Some(cause),
                    refused_device: self.device,
                    ..response
                };
            }
            (Some(new), None) if response.awaits_approval && self.device.is_some() => {
                let device = format!("{}/{}", new.tenant, new.device);
                let approve = format!("revoqctl certificate approve {}", new.id);
                info!(device, approve, "a new certificate is awaiting approval");
            }
            _ => {}
        }
        Ok(response)
    }
}
