//! Refuses a `deny` for all clients that `own-topics` would precede, because it would protect nothing.

use revoq_credentials::policy::built_in::{self, OWN_TOPICS};
use revoq_credentials::policy::find_shadowed_denial;
use revoq_credentials::{Attachment, PolicyName, TenantName};
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

/// Fails if a change adds such a statement. Stored ones stay.
pub(crate) fn check(current: &dyn Reader, proposed: &dyn Reader, tenant: &TenantName) -> Result<(), Error> {
    let mut added = shadowed(proposed, tenant)?;
    if !added.is_empty() {
        let stored = shadowed(current, tenant)?;
        added.retain(|one| !stored.contains(one));
    }
    let Some((name, statement)) = added.first() else { return Ok(()) };
    Err(Error::Precondition(format!(
        "`{statement}` of policy {name} would not apply to a device's connection or own topics, because the policies of \
         all clients are read in name order, and {OWN_TOPICS} comes first; give yours an earlier name, such as \
         deny-{name}, or detach {OWN_TOPICS}"
    )))
}

fn shadowed(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<(PolicyName, String)>, ReadError> {
    let mut own = None;
    let mut found = Vec::new();
    let mut names = query::attached(reader, tenant, &Attachment::Tenant)?;
    names.retain(|name| name.as_str() >= OWN_TOPICS);
    names.sort();
    for name in names {
        let Some(policy) = query::policy(reader, tenant, &name)? else { continue };
        match &own {
            Some(own) => found.extend(find_shadowed_denial(own, &policy).map(|it| (name, it.to_string()))),
            None if built_in::find(OWN_TOPICS).is_some_and(|usual| usual.policy == policy) => {
                own = Some(policy);
            }
            None => break,
        }
    }
    Ok(found)
}
