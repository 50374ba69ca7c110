//! Warns that a reactivation of many also lifts suspensions that were made separately.

use revoq_api::view::plural;
use revoq_credentials::{DeviceCredential, Selector, State, TenantName, Transition};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query::suspensions::SuspensionOrigins;
use revoq_state::{Operation, query};

use crate::access::AuthorizationProof;
use crate::admin::AdminOperations;

impl AdminOperations {
    /// The warning for a reactivation by a selector of several credentials.
    pub(super) async fn warning_of_separate(
        &self,
        permit: AuthorizationProof<'_>,
        operation: &Operation,
    ) -> Result<Option<String>, Error> {
        match operation {
            Operation::Transition {
                selector:
                    selector @ (Selector::Label { tenant, .. }
                    | Selector::IssuedBefore { tenant, .. }
                    | Selector::DeviceTokens { tenant, .. }),
                transition: Transition::Reactivate,
                ..
            } => {
                let reader = self.read(permit).await?;
                let tenant = tenant.clone();
                let selector = selector.clone();
                run_blocking(move || of_selector(&reader, &tenant, &selector)).await
            }
            _ => Ok(None),
        }
    }
}

fn of_selector(
    reader: &dyn Reader,
    tenant: &TenantName,
    selector: &Selector,
) -> Result<Option<String>, Error> {
    let mut origins = SuspensionOrigins::default();
    for range in query::selector_ranges(reader, selector)? {
        for credential in query::select_range(reader, selector, &range)? {
            let is_suspended = match &credential {
                DeviceCredential::Certificate(of) if query::awaits_approval(reader, of)? => false,
                other => other.status().state == State::Suspended,
            };
            if is_suspended {
                origins.add(reader, tenant, &(&credential).into())?;
            }
        }
    }
    Ok(warning(&origins, tenant, "credential"))
}

/// Everything counts as separate, except for what the largest bulk change alone has suspended.
pub(super) fn warning(origins: &SuspensionOrigins, tenant: &TenantName, noun: &str) -> Option<String> {
    let largest = origins.largest();
    let separate = origins.total - largest.map_or(0, |(count, _)| count);
    let verb = if separate == 1 { "was" } else { "were" };
    let flag = if *tenant == TenantName::default() { String::new() } else { format!(" --tenant {tenant}") };
    let remedy = largest.map(|(count, revision)| {
        format!(
            ". To lift only the other {count}, undo the suspension of revision {revision} instead: \
             `revoqctl device reactivate --undo {revision}{flag}`"
        )
    });
    (separate > 0).then(|| {
        format!(
            "{separate} of {} {verb} suspended separately, and this reactivates those too{}",
            plural(origins.total, &format!("suspended {noun}")),
            remedy.unwrap_or_default()
        )
    })
}
