//! Changes to the row of a source.

use revoq_credentials::x509::{CertificateSummary, CrlScope};
use revoq_credentials::{
    Change, CrlSourceName, Feature, Fingerprint, IssuerHold, Refusal, Revision, TenantName,
};
use revoq_rows::ReadError;

use super::issuers;
use crate::error::Error;
use crate::keys::name_hashes;
use crate::lifecycle::revocation::exemptions;
use crate::limits::{AUDIT_TEXT_BYTES_MAX, CRL_SOURCES_PER_TENANT_MAX, URL_BYTES_MAX};
use crate::read::row;
use crate::revocation::crl;
use crate::revocation::crl::{CrlFailure, CrlHeader, CrlSource, CrlSourceConfig, CrlVersion, PendingImport};
use crate::revocation::query::crls;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{authorities, revocation, tenants};

pub(super) fn configure(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &CrlSourceName,
    config: &CrlSourceConfig,
) -> Result<OperationResult, Error> {
    tenants::apply::expect_usable(transaction, tenant)?;
    config
        .url
        .iter()
        .chain(&config.delta_url)
        .try_for_each(|url| check_length("url", url.len(), URL_BYTES_MAX))?;
    let new = CrlSource::new(tenant, name, config, transaction.revision, transaction.time)?;
    let compares_ids = transaction.uses(Feature::DerivedDenials)?;
    let old = crls::source(transaction, tenant, name)?;
    let before = old.as_ref().map_or_default(|old| describe(&old.config));
    let mut source = match old {
        None => add(transaction, new)?,
        Some(old) if old.config == *config => return Ok(OperationResult::one_if(false)),
        Some(old) if old.has_issuer_of(&new, compares_ids) => CrlSource { config: new.config, ..old },
        Some(old) => {
            let remedy = "add a source with another name for this issuer";
            return Err(old.refusal("follows an issuer with another name or key", remedy).into());
        }
    };
    source.is_locked_out = source.is_lockout_due(transaction.time);
    note_configured(transaction, &mut source)?;
    save(transaction, &source)?;
    let detail = format!("issuer {}", Fingerprint::of(&config.issuer));
    transaction.audit(crl::subject(tenant, name)).before(before).after(describe(config)).detail(detail);
    issuers::learn_from_source(transaction, &source)?;
    Ok(OperationResult::one())
}

/// Invalidates the downloads that began earlier.
fn note_configured(transaction: &CommandTransaction<'_>, source: &mut CrlSource) -> Result<(), ReadError> {
    if transaction.uses(Feature::DerivedDenials)? {
        source.coverage_mut().configured = transaction.revision;
    }
    Ok(())
}

pub(super) fn describe_scope(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    scope: &CrlScope,
) -> Result<OperationResult, ReadError> {
    if source.lacks_scope(scope) {
        source.coverage_mut().scope = Some(scope.clone());
        save(transaction, &source)?;
    }
    Ok(OperationResult::default())
}

fn add(transaction: &mut CommandTransaction<'_>, mut source: CrlSource) -> Result<CrlSource, Error> {
    note_configured(transaction, &mut source)?;
    let existing = crls::sources(transaction, Some(&source.tenant))?.len() as u64;
    check_limit("crl_sources_per_tenant_max", existing, CRL_SOURCES_PER_TENANT_MAX, "remove unused sources")?;
    // A suspension is published as a hold, so following that list would make the suspension permanent.
    for own in authorities::query::list_authorities(transaction, &source.tenant)? {
        if own.sealed_key.is_some()
            && CertificateSummary::of(&own.der).is_some_and(|ca| source.has_issuer(&ca))
        {
            let problem = format!("would follow authority {}, which issues its certificates here", own.name);
            return Err(source.refusal(problem, "revoke those certificates directly").into());
        }
    }
    index(transaction, &source)?;
    Ok(source)
}

pub(crate) fn index(transaction: &mut CommandTransaction<'_>, source: &CrlSource) -> Result<(), ReadError> {
    transaction.put_migrated(index_keys(source), revoq_rows::encode(&(source.id, &source.name)))
}

fn index_keys(source: &CrlSource) -> [Vec<u8>; 2] {
    name_hashes(&source.issuer_name)
        .map(|name| revocation::keys::crl_of_issuer(&source.tenant, &name, source.id))
}

/// Omits the query of a URL, which may contain an access token.
fn describe(config: &CrlSourceConfig) -> String {
    let urls: Vec<_> =
        config.url.iter().chain(&config.delta_url).filter_map(|url| url.split('?').next()).collect();
    let lockout = config.lockout_after_ms.map_or_default(|grace| format!(", lockout after {grace} ms"));
    match urls.is_empty() {
        true => format!("uploaded{lockout}"),
        false => format!("every {} ms{lockout}, from {}", config.interval_ms, urls.join(" and ")),
    }
}

/// Writes a source, and notifies broker nodes if its hold has changed.
pub(crate) fn save(transaction: &mut CommandTransaction<'_>, source: &CrlSource) -> Result<(), ReadError> {
    transaction.put(revocation::keys::crl_source(&source.tenant, &source.name), source);
    set_holds(transaction, source)
}

fn set_holds(transaction: &mut CommandTransaction<'_>, source: &CrlSource) -> Result<(), ReadError> {
    source.holds().try_for_each(|hold| {
        let mut key = revocation::keys::issuer_hold(&hold.tenant, &hold.source);
        if hold.issuer_key != source.issuer_key {
            key.extend(Fingerprint::of(&hold.issuer_key).0);
        }
        set_hold(transaction, key, hold)
    })
}

fn set_hold(
    transaction: &mut CommandTransaction<'_>,
    key: Vec<u8>,
    hold: IssuerHold,
) -> Result<(), ReadError> {
    let old: Option<IssuerHold> = row(transaction, &key)?;
    if old.as_ref().map_or(hold.is_empty(), |old| *old == hold) {
        return Ok(());
    }
    if old.is_some_and(|old| old.serials != hold.serials || old.lockout != hold.lockout) {
        exemptions::follow_hold(transaction, &hold)?;
    }
    match hold.is_empty() {
        true => transaction.delete(key),
        false => transaction.put(key, &hold),
    }
    transaction.changes.push(Change::IssuerHold(Box::new(hold)));
    Ok(())
}

pub(super) fn reset(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
) -> Result<OperationResult, ReadError> {
    let detail = "the next full list may have any number and scope".to_owned();
    transaction.audit(source.subject()).before(current_list(&source)).detail(detail);
    source.reset();
    note_configured(transaction, &mut source)?;
    save(transaction, &source).map(|()| OperationResult::one())
}

fn current_list(source: &CrlSource) -> String {
    source.delta.or(source.full).map_or_default(|list| list.to_string())
}

pub(super) fn remove(
    transaction: &mut CommandTransaction<'_>,
    source: CrlSource,
) -> Result<OperationResult, ReadError> {
    transaction
        .audit(source.subject())
        .before(current_list(&source))
        .detail(format!("{} entries", source.entries));
    retire(transaction, source).map(|()| OperationResult::one())
}

pub(crate) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    crls::sources(transaction, Some(tenant))?.into_iter().try_for_each(|source| retire(transaction, source))
}

/// Queues a source for sweeping, and frees its name.
fn retire(transaction: &mut CommandTransaction<'_>, source: CrlSource) -> Result<(), ReadError> {
    let source = CrlSource { awaited: None, is_locked_out: false, held_issuers: Vec::new(), ..source };
    transaction.delete(revocation::keys::crl_source(&source.tenant, &source.name));
    transaction.delete_migrated(index_keys(&source))?;
    transaction.put(revocation::keys::removed_crl_source(source.id), &source);
    set_holds(transaction, &source)
}

/// Audits only the start and end of a series of failures, because the message may differ at every attempt.
pub(super) fn record_failure(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    problem: Option<&str>,
) -> Result<OperationResult, ReadError> {
    let problem = problem.map(|text| text[..text.floor_char_boundary(AUDIT_TEXT_BYTES_MAX)].to_owned());
    let is_change = source.failure.is_some() != problem.is_some();
    if is_change {
        let after = if problem.is_some() { "failing" } else { "recovered" };
        transaction
            .audit(source.subject())
            .after(after.to_owned())
            .detail(problem.clone().unwrap_or_default());
    }
    let since = source.failure.map_or(transaction.time, |failure| failure.since);
    source.failure = problem.map(|problem| CrlFailure { since, problem });
    save(transaction, &source).map(|()| OperationResult::one_if(is_change))
}

pub(super) fn begin(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    header: &CrlHeader,
    entries: u64,
) -> Result<OperationResult, Error> {
    let mode = source.admit(header, entries, &crls::sources(transaction, Some(&source.tenant))?)?;
    let is_pending = source.pending.is_some_and(|pending| pending.header.digest == header.digest);
    let Some(mode) = mode.filter(|_| !is_pending) else { return Ok(OperationResult::one_if(false)) };
    source.begin(PendingImport { begun: transaction.revision, header: *header, mode });
    save(transaction, &source)?;
    let detail = format!("{entries} entries, SHA-256 {}", header.digest);
    transaction.audit(source.subject()).after(header.to_string()).detail(detail);
    Ok(OperationResult::one())
}

/// Refuses the commands of an import that is no longer pending. Its difference is based on outdated entries.
pub(super) fn expect_pending(source: &CrlSource, begun: Revision) -> Result<PendingImport, Refusal> {
    let superseded = || source.refusal("changed during this import", "import the current list again");
    source.pending.filter(|pending| pending.begun == begun).ok_or_else(superseded)
}

pub(super) fn finish(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    begun: Revision,
    entries: u64,
) -> Result<OperationResult, Error> {
    let PendingImport { header, .. } = expect_pending(&source, begun)?;
    transaction
        .audit(source.subject())
        .before(current_list(&source))
        .after(header.to_string())
        .detail(format!("{entries} entries"));
    source.finish(header, entries, transaction.revision, transaction.time);
    save(transaction, &source)?;
    Ok(OperationResult::one())
}

pub(super) fn update_lockout(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
) -> Result<OperationResult, ReadError> {
    if source.is_locked_out == source.is_lockout_due(transaction.time) {
        return Ok(OperationResult::one_if(false));
    }
    source.is_locked_out = !source.is_locked_out;
    let after = if source.is_locked_out { "locked out" } else { "not locked out" };
    let detail = format!("nextUpdate {}", source.next_update.unwrap_or_default());
    transaction.audit(source.subject()).after(after.to_owned()).detail(detail);
    save(transaction, &source).map(|()| OperationResult::one())
}

/// Suspends the certificates below every source after a restore. The audit log cannot rebuild the lists.
pub(crate) fn await_reload(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    crls::sources(transaction, None)?.into_iter().try_for_each(|source| await_reload_of(transaction, source))
}

/// Reverses [`await_reload_of`].
pub(crate) fn cancel_reload(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &CrlSourceName,
) -> Result<(), ReadError> {
    let source = crls::source(transaction, tenant, name)?.filter(|source| source.awaited.is_some());
    source.map_or(Ok(()), |source| save(transaction, &CrlSource { awaited: None, ..source }))
}

pub(crate) fn await_reload_of(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
) -> Result<(), ReadError> {
    source.awaited.get_or_insert_default();
    source.expect(source.newest.map_or_default(|list| list.version()));
    save(transaction, &source)
}

pub(super) fn expect(
    transaction: &mut CommandTransaction<'_>,
    mut source: CrlSource,
    version: CrlVersion,
) -> Result<OperationResult, ReadError> {
    source.expect(version);
    transaction.audit(source.subject()).detail(format!("the lost cluster had {version}"));
    save(transaction, &source).map(|()| OperationResult::one())
}
