//! Lists the earlier defaults that the upgrade to 0.8.0 has stored, until an operator changes or confirms each.

use revoq_credentials::{FirstUse, State, TenantName};
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, KeptDefault};

/// The number of tenants, and of authorities, whose warnings have commands. The others are only named.
const EXPLAINED: usize = 3;

pub(super) fn warnings(reader: &dyn Reader, scope: Option<&TenantName>) -> Result<Vec<String>, ReadError> {
    let is_shown = |tenant: &TenantName| {
        let found = query::tenant(reader, tenant)?.filter(|_| scope.is_none_or(|own| own == tenant));
        Ok::<_, ReadError>(found.is_some_and(|found| found.status.state < State::Revoked))
    };
    let mut all = Vec::new();
    let mut tenants = Vec::new();
    let mut authorities = Vec::new();
    for default in query::kept_defaults(reader)? {
        match default {
            KeptDefault::Anonymous if scope.is_none() => {
                let value = query::settings(reader)?.anonymous;
                all.push(format!(
                    "the upgrade has kept `anonymous` at {value}, although its default is refuse: to change it, run \
                     `revoqctl setting set anonymous refuse`; to keep it, run `revoqctl setting set anonymous {value}`"
                ));
            }
            KeptDefault::OpenTenant(tenant, policy) if is_shown(&tenant)? => {
                let text = format!(
                    "the upgrade has attached policy {policy} in tenant {tenant}, so every client may use every topic: to \
                     isolate its devices, run `revoqctl policy apply own-topics --tenant {tenant}`; to keep it open, run \
                     `revoqctl policy attach {policy} --all --tenant {tenant}`"
                );
                tenants.push((tenant.to_string(), text));
            }
            KeptDefault::SeveralKeys(tenant, name) if is_shown(&tenant)? => {
                let authority = query::authority(reader, &tenant, &name)?;
                let Some(authority) = authority.filter(|it| it.status.state < State::Revoked) else {
                    continue;
                };
                let mode = FirstUse::kind(authority.first_use.as_ref());
                let command =
                    format!("revoqctl authority registration {name} {mode} --tenant {tenant} --several-keys");
                let text = format!(
                    "the upgrade has given authority {tenant}/{name} --several-keys, so certificates with the same name \
                     are one device: to refuse a second key, run `{command}=false`; to keep that, run `{command}`"
                );
                authorities.push((format!("{tenant}/{name}"), text));
            }
            _ => {}
        }
    }
    for (mut kept, what) in
        [(tenants, "allow-all to the tenants"), (authorities, "--several-keys to the authorities")]
    {
        let others: Vec<_> = kept.drain(kept.len().min(EXPLAINED)..).map(|(name, _)| name).collect();
        all.extend(kept.into_iter().map(|(_, text)| text));
        all.extend(
            (!others.is_empty()).then(|| format!("the upgrade has also given {what} {}", others.join(", "))),
        );
    }
    Ok(all)
}
