//! Applies the commands of single sign-on.

use std::collections::BTreeMap;

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{Fingerprint, Refusal, TenantName};
use revoq_rows::ReadError;

use super::command::{SsoStep, session_subject};
use super::rows::{SsoMapping, SsoProvider, SsoSession};
use super::{
    SSO_MAPPINGS_MAX, SSO_SESSIONS_MAX, SSO_SESSIONS_PER_PERSON_MAX, SSO_TEXT_BYTES_MAX, keys, query,
};
use crate::cluster::apply::share::{Holdings, SharedLimit};
use crate::error::Error;
use crate::keys::table;
use crate::limits::SEALED_BYTES_MAX;
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult, check_length, check_limit};
use crate::{cluster, read, tenants};

const MAPPINGS: SharedLimit<'_> = SharedLimit {
    name: "sso_mappings_max",
    capacity: SSO_MAPPINGS_MAX,
    has_cluster_rows: true,
    remedy: "unmap groups that are not used",
};

pub(crate) fn step(txn: &mut CommandTransaction<'_>, step: &SsoStep) -> Result<OperationResult, Error> {
    let detail = match step {
        SsoStep::Configure(provider) => configure(txn, provider)?,
        SsoStep::Remove => remove(txn)?,
        SsoStep::Map(mapping) => map(txn, mapping)?,
        SsoStep::Unmap(tenant, group) => unmap(txn, tenant.as_ref(), group)?,
        SsoStep::SignIn(session, provider) => sign_in(txn, session, provider)?,
        SsoStep::Use(cookie) => return record_use(txn, cookie),
        SsoStep::SignOut(cookie) => return sign_out(txn, cookie),
        SsoStep::EndSessions(tenant, person) => end_sessions_of(txn, tenant.as_ref(), person)?,
    };
    txn.audit(step.subject()).detail(detail);
    Ok(OperationResult { announce: !matches!(step, SsoStep::SignIn(..)), ..OperationResult::one() })
}

fn configure(txn: &mut CommandTransaction<'_>, provider: &SsoProvider) -> Result<String, Error> {
    check_length("configuration", revoq_rows::encode(provider).len(), SEALED_BYTES_MAX)?;
    cluster::apply::check_sealed(txn, &provider.sealed_secret)?;
    let old = query::sso_provider(txn)?;
    if let Some(old) = old.as_ref().filter(|old| old.issuer != provider.issuer) {
        let remedy = "remove it first, so that its mappings do not apply to another issuer's groups";
        return Err(Refusal::exists("identity provider", &old.issuer, remedy).into());
    }
    let has_changed = old.is_some_and(|old| old.fingerprint() != provider.fingerprint());
    let ended = end_sessions(txn, None, |_| has_changed)?;
    txn.put(table(keys::SSO_PROVIDER), provider);
    let SsoProvider { issuer, client_id, console_url, groups_claim, name_claim, .. } = provider;
    Ok(format!(
        "issuer {issuer}, client {client_id}, console {console_url}, claims {groups_claim} and {name_claim}; {ended}"
    ))
}

fn remove(txn: &mut CommandTransaction<'_>) -> Result<String, Error> {
    if query::sso_mappings(txn, None)?.is_empty() {
        expect_found(query::sso_provider(txn)?, "identity provider", "for the console")?;
    }
    txn.delete(table(keys::SSO_PROVIDER));
    Ok(remove_mappings(txn, None)?)
}

/// Removes the mappings and sessions of one tenant, or all of them.
pub(crate) fn remove_mappings(
    txn: &mut CommandTransaction<'_>,
    scope: Option<&TenantName>,
) -> Result<String, ReadError> {
    for mapping in query::sso_mappings(txn, scope)? {
        txn.delete(keys::sso_mapping(mapping.tenant.as_ref(), &mapping.group));
    }
    end_sessions(txn, scope, |_| true)
}

fn map(txn: &mut CommandTransaction<'_>, mapping: &SsoMapping) -> Result<String, Error> {
    let SsoMapping { tenant, group, role } = mapping;
    check_length("group", group.len(), SSO_TEXT_BYTES_MAX)?;
    if let Some(tenant) = tenant {
        tenants::apply::expect_usable(txn, tenant)?;
    }
    let key = keys::sso_mapping(tenant.as_ref(), group);
    match read::row::<SsoMapping>(txn, &key)? {
        Some(old) if old.role != *role => {
            let problem = format!("already has the role {}", old.role);
            return Err(Refusal::precondition(format!("group {group}"), problem, "unmap it first").into());
        }
        Some(_) => {}
        None => {
            let all = query::sso_mappings(txn, None)?;
            MAPPINGS
                .check(txn, &Holdings::count(tenant.as_ref(), all.iter().map(|one| one.tenant.as_ref())))?;
            txn.put(key, mapping);
        }
    }
    Ok(format!("role {role}"))
}

fn unmap(
    txn: &mut CommandTransaction<'_>,
    tenant: Option<&TenantName>,
    group: &str,
) -> Result<String, Error> {
    let key = keys::sso_mapping(tenant, group);
    let what = if tenant.is_some() { "mapping of group" } else { "cluster-wide mapping of group" };
    let mapping: SsoMapping = expect_found(read::row(txn, &key)?, what, group)?;
    txn.delete(key);
    Ok(format!("role {}; {}", mapping.role, end_sessions(txn, None, |one| one.mapping == mapping)?))
}

fn sign_in(
    txn: &mut CommandTransaction<'_>,
    session: &SsoSession,
    provider: &Fingerprint,
) -> Result<String, Error> {
    let SsoSession { cookie, person, mapping, not_after, .. } = session;
    let stored = read::row::<SsoMapping>(txn, &keys::sso_mapping(mapping.tenant.as_ref(), &mapping.group))?;
    let is_current = query::sso_provider(txn)?.is_some_and(|current| current.fingerprint() == *provider);
    if !is_current || stored.as_ref() != Some(mapping) {
        return Err(
            Refusal::precondition("single sign-on", "changed during the sign-in", "sign in again").into()
        );
    }
    let mut all = query::sso_sessions(txn, None)?;
    let mut own = 0;
    let mut kept = Vec::new();
    all.sort_by_key(|one| std::cmp::Reverse(one.used));
    for other in all {
        let has_ended = other.has_ended(txn.time);
        let is_own = other.person.subject == person.subject;
        own += usize::from(is_own && !has_ended);
        if has_ended || (is_own && own >= SSO_SESSIONS_PER_PERSON_MAX) {
            txn.delete(keys::sso_session(&other.cookie));
        } else {
            kept.push(other);
        }
    }
    make_room(txn, &kept, mapping.tenant.as_ref())?;
    txn.put(keys::sso_session(cookie), session);
    Ok(format!("as {} until {not_after}, subject {}, group {}", mapping.role, person.subject, mapping.group))
}

/// At the limit, ends the least recently used session of the scope that has the most, if it has more than `scope`.
/// `sessions` starts with the most recently used one.
fn make_room(
    txn: &mut CommandTransaction<'_>,
    sessions: &[SsoSession],
    scope: Option<&TenantName>,
) -> Result<(), Error> {
    let mut counts = BTreeMap::from([(scope, 0_usize)]);
    for session in sessions {
        *counts.entry(session.mapping.tenant.as_ref()).or_default() += 1;
    }
    let total = sessions.len() as u64;
    let count = |one: &SsoSession| counts[&one.mapping.tenant.as_ref()];
    match sessions.iter().max_by_key(|one| count(one)) {
        Some(oldest) if total >= SSO_SESSIONS_MAX && count(oldest) > counts[&scope] => {
            txn.delete(keys::sso_session(&oldest.cookie));
        }
        _ => {
            check_limit(
                "sso_sessions_max",
                total,
                SSO_SESSIONS_MAX,
                "end some with `revoqctl sso sign-out`",
            )?;
        }
    }
    Ok(())
}

fn record_use(txn: &mut CommandTransaction<'_>, cookie: &Fingerprint) -> Result<OperationResult, Error> {
    let found = query::sso_session(txn, cookie, txn.time)?;
    let used = txn.time;
    let Some(session) = found else { return Ok(OperationResult::one_if(false)) };
    txn.put(keys::sso_session(cookie), &SsoSession { used, ..session });
    Ok(OperationResult { changed: 1, ..OperationResult::default() })
}

fn sign_out(txn: &mut CommandTransaction<'_>, cookie: &Fingerprint) -> Result<OperationResult, Error> {
    let key = keys::sso_session(cookie);
    let session: SsoSession = expect_found(read::row(txn, &key)?, "sign-in", "of this browser")?;
    txn.delete(key);
    txn.audit(session_subject(&session)).target(AuditTarget::tenant(&session.mapping.tenant));
    Ok(OperationResult { changed: 1, ..OperationResult::default() })
}

/// A name also selects the sessions that the same subject started under another name.
fn end_sessions_of(
    txn: &mut CommandTransaction<'_>,
    scope: Option<&TenantName>,
    person: &str,
) -> Result<String, Error> {
    let mut named = query::sso_sessions(txn, scope)?;
    named.retain(|one| one.person.is_called(person));
    expect_found(named.first(), "console session of", person)?;
    Ok(end_sessions(txn, scope, |one| named.iter().any(|named| named.person.subject == one.person.subject))?)
}

/// Deletes the matching sessions, and describes them for the audit log.
pub(crate) fn end_sessions(
    txn: &mut CommandTransaction<'_>,
    scope: Option<&TenantName>,
    matches: impl Fn(&SsoSession) -> bool,
) -> Result<String, ReadError> {
    let mut ended = 0;
    for session in query::sso_sessions(txn, scope)?.into_iter().filter(matches) {
        txn.delete(keys::sso_session(&session.cookie));
        ended += u64::from(!session.has_ended(txn.time));
    }
    Ok(format!("sessions ended: {ended}"))
}

/// Replaces the sealed secret, unless it has changed.
pub(crate) fn reseal(txn: &mut CommandTransaction<'_>, old: &[u8], new: &[u8]) -> Result<(), ReadError> {
    if let Some(row) = query::sso_provider(txn)?.filter(|row| row.sealed_secret == old) {
        txn.put(table(keys::SSO_PROVIDER), &SsoProvider { sealed_secret: new.to_vec(), ..row });
    }
    Ok(())
}
