//! Finds the values that a key rotation must seal again.

use minicbor::Decode;
use revoq_credentials::Authority;
use revoq_rows::{ReadError, Reader, decode_row};

use crate::authorities::AuthorityRequest;
use crate::bridges::query::bridges;
use crate::cluster::key_rotation::{SealedTable, SealedValue, SealingKeyId};
use crate::cluster::query::sealing_keys;
use crate::limits::PAGE_SIZE_MAX;
use crate::logins::query::jwt;
use crate::read::page;
use crate::sso::SsoProvider;
use crate::webhooks::Webhook;
use crate::{authorities, sso, webhooks};

/// All values that are not sealed with the current key. This reads every authority.
pub fn values_to_reseal(reader: &dyn Reader) -> Result<Vec<SealedValue>, ReadError> {
    let mut values =
        outdated_values(reader, authorities::keys::AUTHORITY_REQUESTS, |request: AuthorityRequest| {
            let AuthorityRequest { tenant, name, sealed_key: sealed, .. } = request;
            Some(SealedValue { table: SealedTable::AuthorityRequests, tenant, name, sealed })
        })?;
    values.extend(outdated_values(
        reader,
        authorities::keys::AUTHORITIES,
        |Authority { tenant, name, sealed_key, .. }| {
            Some(SealedValue { table: SealedTable::Authorities, tenant, name, sealed: sealed_key? })
        },
    )?);
    values.extend(outdated_values(
        reader,
        webhooks::keys::WEBHOOKS,
        |Webhook { tenant, name, sealed_secret, .. }| {
            let name = name.as_str().parse().ok()?;
            Some(SealedValue { table: SealedTable::Webhooks, tenant, name, sealed: sealed_secret })
        },
    )?);
    values.extend(outdated_bridge_secrets(reader)?);
    values.extend(outdated_values(reader, webhooks::keys::WEBHOOKS, |webhook: Webhook| {
        let name = webhook.name.as_str().parse().ok()?;
        let sealed = webhook.sealed_authorization?.into();
        Some(SealedValue { table: SealedTable::Webhooks, tenant: webhook.tenant, name, sealed })
    })?);
    values.extend(outdated_values(reader, sso::keys::SSO_PROVIDER, |provider: SsoProvider| {
        let tenant = Default::default();
        let name = "sso".parse().ok()?;
        Some(SealedValue { table: SealedTable::SsoProvider, tenant, name, sealed: provider.sealed_secret })
    })?);
    values.extend(outdated_jwt_secrets(reader)?);
    Ok(values)
}

fn outdated_jwt_secrets(reader: &dyn Reader) -> Result<Vec<SealedValue>, ReadError> {
    let current = sealing_keys(reader)?.current;
    let mut values = Vec::new();
    for mut issuer in jwt::all_issuers(reader)? {
        let tenant = issuer.tenant.clone();
        let name = issuer.name.clone();
        for sealed in
            issuer.sealed_mut().map(std::mem::take).filter(|sealed| SealingKeyId::of(sealed) != current)
        {
            let name = name.as_str().parse().expect("issuers are named like authorities");
            values.push(SealedValue { table: SealedTable::JwtIssuers, tenant: tenant.clone(), name, sealed });
        }
    }
    Ok(values)
}

fn outdated_bridge_secrets(reader: &dyn Reader) -> Result<Vec<SealedValue>, ReadError> {
    let current = sealing_keys(reader)?.current;
    let mut values = Vec::new();
    for bridge in bridges(reader, None)? {
        let outdated = bridge.config.secrets().filter(|sealed| SealingKeyId::of(sealed) != current);
        values.extend(outdated.map(|sealed| SealedValue {
            table: SealedTable::Bridges,
            tenant: bridge.tenant.clone(),
            name: bridge.name.as_str().parse().expect("bridges are named like authorities"),
            sealed: sealed.to_vec(),
        }));
    }
    Ok(values)
}

fn outdated_values<T: for<'b> Decode<'b, ()>>(
    reader: &dyn Reader,
    table: [u8; 2],
    value_of: impl Fn(T) -> Option<SealedValue>,
) -> Result<Vec<SealedValue>, ReadError> {
    let current = sealing_keys(reader)?.current;
    let mut values = Vec::new();
    let mut token = None;
    loop {
        let page = page::list(reader, table.to_vec(), PAGE_SIZE_MAX, token.as_ref(), |key, bytes| {
            Ok(value_of(decode_row(key, bytes)?).filter(|value| SealingKeyId::of(&value.sealed) != current))
        })?;
        values.extend(page.items);
        token = page.next;
        if token.is_none() {
            return Ok(values);
        }
    }
}
