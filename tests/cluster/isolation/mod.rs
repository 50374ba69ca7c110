//! Tenant isolation. `rpcs`, `routes` and `pages` each hold a table that must cover the whole of their
//! interface, and run it against two tenants that use the same names. `cases` and `commands` test individual
//! rules.

mod cases;
mod commands;
mod device_pages;
mod fixture;
mod message_pages;
mod pages;
mod pools;
mod routes;
mod rpcs;
pub(crate) mod transport;

use std::collections::BTreeSet;
use std::fmt::Debug;

use anyhow::{Result, ensure};
use revoq_tests::is_long;

use fixture::{IsolationFixture, RIVAL, RequestTarget};
use transport::RawResponse;

/// The most calls between two comparisons of the state.
const UNCHECKED_MAX: usize = 10;

/// The expected outcome of a call that is scoped to `acme`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedOutcome {
    /// The call succeeds within `acme`, and fails if the request refers to the other tenant.
    OwnOnly,
    /// The call always fails.
    Refused,
    /// The call may succeed or fail, whichever tenant the request refers to.
    Harmless,
}

/// A request in one of the tables.
#[derive(Debug, PartialEq)]
struct IsolationCase<R> {
    /// `Service.Method`, or the HTTP method and route.
    name: &'static str,
    expect: ExpectedOutcome,
    request: R,
}

/// Fails unless the table has a case for everything that is served, and for nothing else.
fn check_coverage<R>(table: &[IsolationCase<R>], served: &BTreeSet<String>) -> Result<()> {
    let covered: BTreeSet<_> = table.iter().map(|case| case.name.to_owned()).collect();
    let missing: Vec<_> = served.difference(&covered).collect();
    let stale: Vec<_> = covered.difference(served).collect();
    ensure!(missing.is_empty() && stale.is_empty(), "add cases for {missing:?}; remove those for {stale:?}");
    Ok(())
}

/// Sends each case in three ways: naming the other tenant, using only that tenant's ids and secrets, and
/// targeting `acme` without naming it. No call may change or reveal anything outside `acme`.
async fn check_isolation<R: Debug + PartialEq>(
    fixture: &mut IsolationFixture,
    table: impl Fn(&RequestTarget<'_>) -> Vec<IsolationCase<R>>,
    send: impl AsyncFn(&IsolationCase<R>) -> Result<RawResponse>,
) -> Result<()> {
    let own = table(&fixture.acme_target());
    let by_name = table(&RequestTarget {
        tenant: RIVAL,
        of: &fixture.rival,
        fresh: "new",
        spare: &fixture.rival.credentials,
    });
    let by_id = table(&RequestTarget {
        tenant: "",
        of: &fixture.rival,
        fresh: "new",
        spare: &fixture.rival.credentials,
    });
    let foreign = [by_name, by_id].into_iter().flat_map(|all| all.into_iter().zip(&own));
    let foreign: Vec<_> = foreign.filter(|(case, own)| case != *own).map(|(case, _)| (case, false)).collect();
    let mut faults = Vec::new();
    let mut before = fixture.state_outside_acme().await?;
    let mut cases = foreign.into_iter().chain(own.into_iter().map(|case| (case, true))).peekable();
    let mut unchecked = Vec::new();
    while let Some((case, is_own)) = cases.next() {
        let reply = send(&case).await?;
        let is_expected = match case.expect {
            ExpectedOutcome::OwnOnly => reply.is_ok == is_own,
            ExpectedOutcome::Refused => !reply.is_ok,
            ExpectedOutcome::Harmless => true,
        };
        if !is_expected {
            faults.push(format!("{} (own tenant: {is_own}): {reply}", case.name));
        }
        faults.extend(
            fixture.leaked(&reply).map(|secret| format!("{} reveals {secret:?}: {reply}", case.name)),
        );
        unchecked.push(case.name);
        // Reading the state takes dozens of calls, so the short form checks several refused calls together.
        if !reply.is_ok && !is_long() && unchecked.len() < UNCHECKED_MAX && cases.peek().is_some() {
            continue;
        }
        let names = std::mem::take(&mut unchecked).join(" or ");
        let after = fixture.state_outside_acme().await?;
        let changed = before.lines().zip(after.lines()).filter(|(before, after)| before != after);
        faults.extend(changed.map(|(before, after)| format!("{names} changed {before} to {after}")));
        before = after;
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    fixture.expect_no_message_for_rival().await
}
