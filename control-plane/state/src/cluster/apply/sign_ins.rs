//! Browser sign-ins of administrators.

use std::collections::BTreeMap;

use revoq_credentials::records::{AuditTarget, USE_RESOLUTION_MS};
use revoq_credentials::{Administrator, ConsoleSignIn, Feature, Fingerprint, Millis, Refusal, TenantName};
use revoq_rows::ReadError;

use super::share::{Holdings, SharedLimit};
use crate::cluster::sign_in::SignInStep;
use crate::cluster::{keys, query};
use crate::error::Error;
use crate::limits::SIGN_INS_MAX;
use crate::read::expect_found;
use crate::transaction::{CommandTransaction, OperationResult};

const LIMIT: SharedLimit<'_> = SharedLimit {
    name: "sign_ins_max",
    capacity: SIGN_INS_MAX,
    has_cluster_rows: true,
    remedy: "sign out where nobody needs the console",
};

pub(crate) fn step(
    transaction: &mut CommandTransaction<'_>,
    step: &SignInStep,
) -> Result<OperationResult, Error> {
    match step {
        SignInStep::Offer { link, certificate, not_after } => {
            offer(transaction, *link, *certificate, *not_after)
        }
        SignInStep::Redeem { link, cookie, not_after } => redeem(transaction, link, *cookie, *not_after),
        SignInStep::Use { cookie } => record_use(transaction, cookie),
        SignInStep::End { cookie } => end(transaction, cookie),
    }
}

fn offer(
    transaction: &mut CommandTransaction<'_>,
    link: Fingerprint,
    certificate: Fingerprint,
    not_after: Millis,
) -> Result<OperationResult, Error> {
    let (subject, target) = administrator(transaction, &certificate)?;
    make_room(transaction, target.tenant.as_ref())?;
    let sign_in = ConsoleSignIn { fingerprint: link, certificate, not_after, used: None };
    transaction.put(keys::sign_in(&link), &sign_in);
    let detail = format!("a link that opens the console once, until {not_after}");
    transaction.audit(subject).target(target).detail(detail);
    Ok(OperationResult { changed: 1, ..OperationResult::default() })
}

/// Prunes the sign-ins that have ended, and refuses another one of `tenant` if there is still no room.
fn make_room(transaction: &mut CommandTransaction<'_>, tenant: Option<&TenantName>) -> Result<(), Error> {
    let administrators = query::administrators(transaction)?;
    let tenants: BTreeMap<_, _> =
        administrators.iter().map(|one| (one.fingerprint, one.tenant.as_ref())).collect();
    let prunes_orphans = transaction.uses(Feature::Format7)?;
    let mut holders = Vec::new();
    for sign_in in query::sign_ins(transaction)? {
        let holder = tenants.get(&sign_in.certificate).copied();
        if sign_in.has_ended(transaction.time) || (holder.is_none() && prunes_orphans) {
            transaction.delete(keys::sign_in(&sign_in.fingerprint));
        } else {
            holders.push(holder.flatten());
        }
    }
    LIMIT.check(transaction, &Holdings::count(tenant, holders.into_iter()))
}

fn redeem(
    transaction: &mut CommandTransaction<'_>,
    link: &Fingerprint,
    cookie: Fingerprint,
    not_after: Millis,
) -> Result<OperationResult, Error> {
    let found = query::sign_in(transaction, link)?.filter(|one| one.used.is_none());
    let offered = found.filter(|one| !one.has_ended(transaction.time)).ok_or_else(|| {
        Refusal::precondition(
            "the link",
            "was opened before, or has expired",
            "`revoqctl console` gives another",
        )
    })?;
    let (subject, target) = administrator(transaction, &offered.certificate)?;
    transaction.delete(keys::sign_in(link));
    let sign_in = ConsoleSignIn { fingerprint: cookie, not_after, used: Some(transaction.time), ..offered };
    transaction.put(keys::sign_in(&cookie), &sign_in);
    let detail = format!("in a browser, until {not_after}");
    transaction.audit(subject).target(target).detail(detail);
    Ok(OperationResult { changed: 1, ..OperationResult::default() })
}

/// Records a use of a sign-in, without reviving one that has ended.
fn record_use(
    transaction: &mut CommandTransaction<'_>,
    cookie: &Fingerprint,
) -> Result<OperationResult, Error> {
    let now = transaction.time;
    let found = query::sign_in(transaction, cookie)?.filter(|one| !one.has_ended(now));
    let stale = found.filter(|one| one.used.is_some_and(|used| now >= used.plus(USE_RESOLUTION_MS)));
    let Some(sign_in) = stale else {
        return Ok(OperationResult { unchanged: 1, ..OperationResult::default() });
    };
    transaction.put(keys::sign_in(cookie), &ConsoleSignIn { used: Some(now), ..sign_in });
    Ok(OperationResult { changed: 1, ..OperationResult::default() })
}

fn end(transaction: &mut CommandTransaction<'_>, cookie: &Fingerprint) -> Result<OperationResult, Error> {
    let found = query::sign_in(transaction, cookie)?;
    let sign_in = expect_found(found, "sign-in", "of this browser")?;
    // The administrator may be gone already.
    let (subject, target) = query::administrator_by_fingerprint(transaction, &sign_in.certificate)?
        .map_or_else(|| ("administrator".to_owned(), AuditTarget::default()), |one| describe(&one));
    transaction.delete(keys::sign_in(cookie));
    transaction.audit(subject).target(target);
    Ok(OperationResult { changed: 1, ..OperationResult::default() })
}

fn administrator(
    transaction: &CommandTransaction<'_>,
    certificate: &Fingerprint,
) -> Result<(String, AuditTarget), Error> {
    let found: Result<_, ReadError> = query::administrator_by_fingerprint(transaction, certificate);
    let administrator = expect_found(found?, "administrator with fingerprint", &certificate.to_string())?;
    Ok(describe(&administrator))
}

fn describe(administrator: &Administrator) -> (String, AuditTarget) {
    (format!("administrator {}", administrator.full_name()), AuditTarget::tenant(&administrator.tenant))
}
