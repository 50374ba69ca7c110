//! Finds policies of `revoqctl import mosquitto` that grant more than their source.

use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::{Attachment, TenantName};
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use crate::admin::cluster::warnings::format_truncated_list;

/// The name prefix of the imported rules for anonymous clients. Release 0.3.0 applied them to devices too.
const ANONYMOUS: &str = "mosquitto-anonymous-";

/// Warns about the tenants in `scope` whose devices have the rights of anonymous clients.
pub(crate) fn warning(reader: &dyn Reader, scope: Option<&TenantName>) -> Result<Option<String>, ReadError> {
    let mut affected = Vec::new();
    let mut next = None;
    loop {
        let page = query::list_tenants(reader, PAGE_SIZE_MAX, next.as_ref())?;
        for tenant in page.items {
            if scope.is_none_or(|scope| *scope == tenant.name) && is_affected(reader, &tenant.name)? {
                affected.push(tenant.name);
            }
        }
        next = page.next;
        if next.is_none() {
            break;
        }
    }
    Ok((!affected.is_empty()).then(|| {
        format!(
            "in tenant {}, devices that were not imported from mosquitto have the rights of its anonymous \
             clients: label those that need access with `mosquitto-user=plain`, then repeat `revoqctl import \
             mosquitto`, or add `anonymous yes` to each statement of the policies {ANONYMOUS}*",
            format_truncated_list(affected.iter())
        )
    }))
}

fn is_affected(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    for name in query::attached(reader, tenant, &Attachment::Tenant)? {
        if name.as_str().starts_with(ANONYMOUS)
            && let Some(policy) = query::policy(reader, tenant, &name)?
            && policy.statements().iter().any(|statement| statement.anonymous != Some(true))
        {
            return Ok(true);
        }
    }
    Ok(false)
}
