//! Registers many certificates.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use revoq_api::AdminAction;
use revoq_credentials::x509::{Fields, ParsedCertificate};
use revoq_credentials::{
    AuthorityName, Certificate, DeviceName, Fingerprint, FirstUse, Labels, PathCertificate, Refusal,
    Revision, RevocationReason, Selector, State, TenantName, Transition,
};
use revoq_pki::signer::device;
use revoq_proto::convert::{parse, parse_optional};
use revoq_proto::v1;
use revoq_proto::v1::import_certificates_request::Entry;
use revoq_proto::v1::import_certificates_response::Imported;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::{CachedReader, Reader};
use revoq_state::apply::BatchDryRun;
use revoq_state::plan::{CertificatePlacement, CertificatePlacer};
use revoq_state::{NewCertificate, Operation, query};

use super::BulkPlan;
use crate::admin::authorities::{overlaps, parse_certificates};
use crate::admin::certificates::check_supplied;
use crate::admin::pipeline::{Plan, until_plan_holds};
use crate::admin::tenants::conflicts;
use crate::admin::{AdminOperations, ensure_tenant_exists};

/// See [`BATCH_COST_MAX`](super::BATCH_COST_MAX).
const REGISTRATION_COST: usize = 4;
/// The audit log's comment on a denial that a certificate is imported with.
const DENIAL_COMMENT: &str = "denied by the source of the import";
/// They take 12 MB.
const VERIFIED_MAX: NonZeroUsize = NonZeroUsize::new(100_000).expect("it is not zero");

/// The signatures that dry runs have verified, so that the imports that follow need not. It maps the fingerprint of
/// a certificate to its [`PathCertificate::verified_key`], which no change of state can invalidate.
#[derive(Clone)]
pub(crate) struct VerifiedSignatures(Arc<Mutex<LruCache<Fingerprint, Fingerprint>>>);

impl Default for VerifiedSignatures {
    fn default() -> VerifiedSignatures {
        VerifiedSignatures(Arc::new(Mutex::new(LruCache::sparse(VERIFIED_MAX))))
    }
}

impl AdminOperations {
    /// Plans again if another request registers one of the certificates first, which then counts as unchanged.
    pub(crate) async fn import_certificates(
        &self,
        request: v1::ImportCertificatesRequest,
    ) -> Result<v1::ImportCertificatesResponse, Error> {
        until_plan_holds(|| Box::pin(self.try_import(request.clone()))).await
    }

    async fn try_import(
        &self,
        request: v1::ImportCertificatesRequest,
    ) -> Result<v1::ImportCertificatesResponse, Error> {
        let v1::ImportCertificatesRequest { tenant, entries, naming, dry_run } = request;
        let tenant: TenantName = parse("tenant", &tenant)?;
        let permit = self.permit_in(AdminAction::ImportCertificates, &tenant)?;
        self.check_entry_count(entries.len())?;
        let reader = self.read(permit).await?;
        ensure_tenant_exists(&reader, &tenant)?;
        let may_cross_tenants = overlaps::may_cross_tenants(permit);
        let time = self.state.clock.stamp();
        let read_at = reader.applied();
        let verified = self.verified_signatures.clone();
        let planner = run_blocking(move || {
            let reader = CachedReader::new(&reader);
            let mut planner =
                ImportPlanner::new(&reader, tenant, naming, may_cross_tenants, verified, dry_run)?;
            let mut planned = BatchDryRun::new(&reader, Revision(read_at + 1), time);
            for (index, entry) in (0..).zip(&entries) {
                planner
                    .add(&reader, &mut planned, index, entry)
                    .or_else(|error| planner.plan.reject(index, error))?;
            }
            Ok(planner)
        });
        let ImportPlanner { tenant, placer, plan, leaves, response, .. } = planner.await?;
        if dry_run {
            return Ok(v1::ImportCertificatesResponse { rejected: plan.rejected, ..response });
        }
        self.check_entries(permit, &tenant, "register", &plan).await?;
        let done = self.execute(permit, Plan::of(plan.into_batches(&tenant, None)), false).await?.outcome;
        let reader = self.read(permit).await?;
        let links = run_blocking(move || Ok(placer.missing_links(&reader, &leaves)?)).await?;
        self.cluster.write_links(&permit.caller().to_string(), links).await?;
        let Revision(revision) =
            if done.revision.0 == 0 { self.covering_revision(permit).await? } else { done.revision };
        Ok(v1::ImportCertificatesResponse { revision, ..response })
    }
}

/// Turns entries into operations.
struct ImportPlanner {
    tenant: TenantName,
    may_cross_tenants: bool,
    placer: CertificatePlacer,
    verified: VerifiedSignatures,
    is_dry_run: bool,
    /// The first-use rules, unless the request has its own templates.
    rules: BTreeMap<AuthorityName, FirstUse>,
    default_rule: FirstUse,
    plan: BulkPlan,
    /// Includes those already registered, whose links an interrupted request may have left unwritten.
    leaves: Vec<Fingerprint>,
    response: v1::ImportCertificatesResponse,
}

impl ImportPlanner {
    fn new(
        reader: &dyn Reader,
        tenant: TenantName,
        naming: Option<v1::FirstUse>,
        may_cross_tenants: bool,
        verified: VerifiedSignatures,
        is_dry_run: bool,
    ) -> Result<ImportPlanner, Error> {
        let authorities = match &naming {
            Some(naming) if naming.needs_approval => {
                return Err(Error::invalid(
                    "naming.needs_approval",
                    true,
                    "an import approves its certificates",
                ));
            }
            Some(naming) if !naming.device.is_empty() || !naming.labels.is_empty() => Vec::new(),
            _ => query::list_authorities(reader, &tenant)?,
        };
        let several_keys = naming.as_ref().and_then(|naming| naming.several_keys);
        let adjusted = |rule: FirstUse| match several_keys {
            Some(value) => rule.with_several_keys(value),
            None => rule,
        };
        Ok(ImportPlanner {
            placer: CertificatePlacer::new(reader, &tenant)?,
            tenant,
            may_cross_tenants,
            verified,
            is_dry_run,
            rules: authorities
                .into_iter()
                .filter_map(|one| Some((one.name, adjusted(one.first_use?))))
                .collect(),
            default_rule: naming.unwrap_or_default().try_into()?,
            plan: BulkPlan::default(),
            leaves: Vec::new(),
            response: v1::ImportCertificatesResponse::default(),
        })
    }

    fn add(
        &mut self,
        reader: &dyn Reader,
        planned: &mut BatchDryRun<'_>,
        index: u32,
        entry: &Entry,
    ) -> Result<(), Error> {
        let denial = denial(entry.state)?;
        let (der, given) = certificates(entry)?;
        let parsed = device::ensure_key_supported(&der)?;
        let fingerprint = parsed.fingerprint;
        let named = parse_optional("device", &entry.device)?;
        self.leaves.push(fingerprint);
        let known = query::certificate_by_fingerprint(planned, &fingerprint)?;
        let placed = self.place(reader, &parsed, &der, &given);
        if let Some(known) = known.as_ref().filter(|known| self.is_imported(known, named.as_ref())) {
            if let Err(error) = check_denied(known, denial) {
                let is_duplicate = query::certificate_by_fingerprint(reader, &fingerprint)?.is_none();
                let duplicate =
                    "an earlier entry has this certificate with a less severe state; list it once";
                return Err(if is_duplicate { Error::Precondition(duplicate.to_owned()) } else { error });
            }
            self.response.unchanged += 1;
            return Ok(());
        }
        let CertificatePlacement { authority, registration, crosses_tenants } = placed?;
        if known.is_none() {
            self.check_unregistered(reader, &fingerprint, crosses_tenants)?;
        }
        let rule = authority.as_ref().and_then(|name| self.rules.get(name)).unwrap_or(&self.default_rule);
        let is_only_key = named.is_none() && !rule.accepts_further_keys();
        let (name, labels) = describe(&der, rule, named)?;
        if is_only_key && known.is_none() {
            check_only_key(planned, &self.tenant, &name, &der)?;
        }
        let certificates_before =
            query::device(reader, &self.tenant, &name)?.map_or(0, |device| device.certificates);
        let imported = Imported { index, device: name.to_string(), certificates_before, is_only_key };
        let mut operations = Vec::new();
        if !labels.is_empty() {
            operations.push(Operation::CreateDevice {
                tenant: self.tenant.clone(),
                name: name.clone(),
                labels,
            });
        }
        let registration =
            (authority.is_some() || registration != Default::default()).then_some(registration);
        let new = NewCertificate {
            registration,
            ..device::describe_parsed(self.tenant.clone(), name, authority, parsed, der)?
        };
        operations.push(Operation::AddCertificate { certificate: Box::new(new) });
        operations.extend(denial.map(|transition| Operation::Transition {
            selector: Selector::Fingerprint(fingerprint),
            transition,
            comment: DENIAL_COMMENT.to_owned(),
        }));
        match planned.add(&operations) {
            Err(revoq_state::Error::Refused(refusal)) => {
                return Err(conflicts::redact_refusal(planned, &self.tenant, refusal)?.into());
            }
            added => added?,
        }
        self.plan.push_together(operations, REGISTRATION_COST);
        self.response.imported.push(imported);
        Ok(())
    }

    fn place(
        &mut self,
        reader: &dyn Reader,
        parsed: &ParsedCertificate,
        der: &[u8],
        given: &[Vec<u8>],
    ) -> Result<CertificatePlacement, Error> {
        let leaf =
            PathCertificate::new(der).ok_or_else(|| Error::invalid("certificate", "DER", "give X.509"))?;
        self.verified.0.lock().pop(&parsed.fingerprint).inspect(|key| leaf.record_verified_key(*key));
        let placed = self.placer.place_parsed(reader, &leaf, parsed.is_ca, given)?;
        if let Some(key) = leaf.verified_key().filter(|_| self.is_dry_run) {
            self.verified.0.lock().put(parsed.fingerprint, key);
        }
        Ok(placed)
    }

    /// Whether nothing is left to do. A certificate that was restored without its DER is registered again.
    fn is_imported(&self, known: &Certificate, named: Option<&DeviceName>) -> bool {
        known.tenant == self.tenant && !known.der.is_empty() && named.is_none_or(|name| known.device == *name)
    }

    fn check_unregistered(
        &self,
        reader: &dyn Reader,
        fingerprint: &Fingerprint,
        crosses_tenants: bool,
    ) -> Result<(), Error> {
        if crosses_tenants && !self.may_cross_tenants {
            return Err(overlaps::forbidden("this certificate's issuer"));
        }
        // Repeating an old import must not undo a deletion.
        if query::denied(reader, fingerprint)?.is_some_and(|denial| denial.state == State::Deleted) {
            let text =
                "this certificate was deleted; to accept it again, use `revoqctl certificate register`";
            return Err(Error::Precondition(text.to_owned()));
        }
        Ok(())
    }
}

/// The name of a certificate's device, and its labels if it is new.
fn describe(der: &[u8], rule: &FirstUse, named: Option<DeviceName>) -> Result<(DeviceName, Labels), Error> {
    let fields = Fields::of(der).map_err(Refusal::from)?;
    let missing = |field| {
        Error::Precondition(format!(
            "the certificate has no ${{{field}}}; name its device, or use another template"
        ))
    };
    let name = match named {
        Some(name) => name,
        None => rule.device().fill(&fields).map_err(missing)?.parse()?,
    };
    Ok((name, rule.labels_of(&fields)?))
}

/// Refuses a certificate to which a template gives the name of a device that has only other keys.
fn check_only_key(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &DeviceName,
    der: &[u8],
) -> Result<(), Error> {
    let has_certificates = query::device(reader, tenant, name)?.is_some_and(|device| device.certificates > 0);
    if has_certificates && !query::has_key_of(reader, tenant, name, der)? {
        return Err(Error::Precondition(revoq_api::view::shared_name(name.as_str())));
    }
    Ok(())
}

/// The transition that gives a new certificate the requested state.
fn denial(state: i32) -> Result<Option<Transition>, Error> {
    match v1::State::try_from(state) {
        Ok(v1::State::Unspecified | v1::State::Inactive | v1::State::Active) => Ok(None),
        Ok(v1::State::Suspended) => Ok(Some(Transition::Suspend)),
        Ok(v1::State::Revoked) => Ok(Some(Transition::Revoke(RevocationReason::Unspecified))),
        _ => Err(Error::invalid("state", state, "give active, suspended or revoked, or omit it")),
    }
}

/// An import changes no registered certificate, so it must not succeed while one escapes the source's denial.
fn check_denied(known: &Certificate, denial: Option<Transition>) -> Result<(), Error> {
    let Some(transition) = denial else { return Ok(()) };
    let wanted = if transition == Transition::Suspend { State::Suspended } else { State::Revoked };
    if known.status.state >= wanted {
        return Ok(());
    }
    let Certificate { id, status, .. } = known;
    Err(Error::Precondition(format!(
        "the source has this certificate as {wanted}, but it is already registered and {}; run `revoqctl \
         certificate {transition} {id}`",
        status.state
    )))
}

/// The leaf of an entry and its intermediates, in DER.
fn certificates(entry: &Entry) -> Result<(Vec<u8>, Vec<Vec<u8>>), Error> {
    let mut given = parse_certificates(&entry.certificate)?;
    let der = given.remove(0);
    given.extend(entry.intermediates.iter().map(|der| der.to_vec()));
    check_supplied(&given)?;
    Ok((der, given))
}
