//! Detaches `allow-all` when an operator isolates a tenant: with `own-topics`, or with the first other policy.

use revoq_credentials::policy::built_in::{OWN_TOPICS, is_allow_all, is_named_allow_all};
use revoq_credentials::{Attachment, PolicyName, TenantName};

use super::{apply, query};
use crate::error::Error;
use crate::transaction::CommandTransaction;

/// Returns the policies that make way if the policy `name` is attached next.
pub(crate) fn yielding_to(
    transaction: &CommandTransaction<'_>,
    tenant: &TenantName,
    name: &PolicyName,
) -> Result<Vec<PolicyName>, Error> {
    let mut open = Vec::new();
    for other in query::attached(transaction, tenant, &Attachment::Tenant)? {
        if is_named_allow_all(&other)
            && query::policy(transaction, tenant, &other)?.is_some_and(|it| is_allow_all(&it))
        {
            open.push(other);
        }
    }
    let stays = open.is_empty()
        || transaction.is_declared
        || (name.as_str() != OWN_TOPICS && query::is_restricted(transaction, tenant)?);
    Ok(if stays { Vec::new() } else { open })
}

/// Detaches those policies once `name` is attached, unless that restricts no topics. Returns whether it did.
pub(crate) fn detach(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    yielding: &[PolicyName],
    name: &PolicyName,
) -> Result<bool, Error> {
    if yielding.is_empty()
        || !query::policy(transaction, tenant, name)?.is_some_and(|it| query::restricts(&it))
    {
        return Ok(false);
    }
    for open in yielding {
        apply::set_attachment(transaction, tenant, open, &Attachment::Tenant, false)?;
        if let Some(entry) = transaction.entries.last_mut() {
            entry.detail = format!("detached from tenant, for policy {name}");
        }
    }
    Ok(true)
}
