//! Failing closed on certificates that were restored without enough information to select them.

use revoq_credentials::{
    AuthorityName, Certificate, DeviceCredential, LabelKey, Selector, TenantName, Transition,
};
use revoq_rows::{ReadError, Reader};

use crate::admission::select::{SelectorMatches, select};
use crate::command::Operation;
use crate::error::Error;
use crate::keys::table;
use crate::{authorities, certificates, recovery, tenants};

/// The certificates that a denial may be intended for but would not match. The caller must suspend them
/// before it proposes the denial. For a reactivation during a replay, returns the certificates that stay
/// suspended.
pub fn precautions(reader: &dyn Reader, operation: &Operation) -> Result<Vec<Certificate>, ReadError> {
    let mut found = match operation {
        Operation::Transition { selector, transition: Transition::Reactivate, .. } => {
            return staying_suspended(reader, selector);
        }
        Operation::Transition { selector, .. } => possibly_selected(reader, selector)?,
        // The serial number may belong to an intermediate above any incomplete certificate.
        Operation::RevokeSerial { serial, .. } | Operation::RevokeUnseenSerial { serial, .. } => {
            incomplete_certificates(reader, Some(&serial.tenant))?
        }
        _ => Vec::new(),
    };
    found.retain(|certificate| !certificate.status.state.is_denied());
    found.sort_by_key(|certificate| certificate.id);
    found.dedup_by_key(|certificate| certificate.id);
    Ok(found)
}

/// The certificates that were restored without their DER, in one tenant or in all.
pub fn incomplete_certificates(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
) -> Result<Vec<Certificate>, ReadError> {
    all_indexed(
        reader,
        &tenant.map_or_else(|| table(certificates::keys::INCOMPLETE), certificates::keys::incomplete),
    )
}

fn staying_suspended(reader: &dyn Reader, selector: &Selector) -> Result<Vec<Certificate>, ReadError> {
    if recovery::query::restored(reader)?.is_none() {
        return Ok(Vec::new());
    }
    let selected = match select(reader, selector) {
        Ok(SelectorMatches::Credentials { device: None, credentials }) => credentials,
        Err(Error::Read(error)) => return Err(error),
        Ok(_) | Err(Error::Refused(_)) => Vec::new(),
    };
    let mut found = Vec::new();
    for credential in selected {
        if certificates::query::stays_suspended(reader, &credential)?
            && let DeviceCredential::Certificate(certificate) = credential
        {
            found.push(*certificate);
        }
    }
    Ok(found)
}

fn possibly_selected(reader: &dyn Reader, selector: &Selector) -> Result<Vec<Certificate>, ReadError> {
    let is_replaying = recovery::query::restored(reader)?.is_some();
    Ok(match selector {
        Selector::Authority { tenant, name } => match authorities::query::authority(reader, tenant, name)? {
            Some(authority) if authority.sealed_key.is_none() => not_filed_under(reader, tenant, name)?,
            // The authority was lost with the old cluster. Its name could be given to another authority.
            None if is_replaying => {
                let filed = all_indexed(reader, &certificates::keys::of_authority(tenant, Some(name)))?;
                [filed, not_filed_under(reader, tenant, name)?].concat()
            }
            _ => Vec::new(),
        },
        // This includes issuing authorities: older audit entries do not always name a certificate's issuer.
        Selector::IssuedBefore { tenant, authority: Some(name), time }
            if is_replaying || authorities::query::authority(reader, tenant, name)?.is_some() =>
        {
            not_filed_under(reader, tenant, name)?.into_iter().filter(|one| one.issued < *time).collect()
        }
        Selector::Serial { serial, .. } if is_replaying => {
            incomplete_certificates(reader, None)?.into_iter().filter(|one| one.serial == *serial).collect()
        }
        Selector::Label { tenant, key, .. } => without_label(reader, tenant, key)?,
        _ => Vec::new(),
    })
}

fn not_filed_under(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Vec<Certificate>, ReadError> {
    let all = incomplete_certificates(reader, Some(tenant))?.into_iter();
    Ok(all.filter(|certificate| certificate.authority.as_ref() != Some(name)).collect())
}

/// Incomplete certificates whose devices may have received this label on first use. The audit text does not
/// record such labels.
fn without_label(
    reader: &dyn Reader,
    tenant: &TenantName,
    key: &LabelKey,
) -> Result<Vec<Certificate>, ReadError> {
    let rules = authorities::query::list_authorities(reader, tenant)?
        .into_iter()
        .filter_map(|authority| authority.first_use);
    if !rules.into_iter().any(|rule| rule.labels().contains_key(key)) {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for certificate in incomplete_certificates(reader, Some(tenant))? {
        if tenants::query::device(reader, tenant, &certificate.device)?
            .is_none_or(|device| !device.labels.contains_key(key))
        {
            found.push(certificate);
        }
    }
    Ok(found)
}

fn all_indexed(reader: &dyn Reader, prefix: &[u8]) -> Result<Vec<Certificate>, ReadError> {
    let mut all = Vec::new();
    let mut token = None;
    loop {
        let page = certificates::query::indexed(reader, prefix.to_vec(), token.as_ref())?;
        all.extend(page.items);
        token = page.next;
        if token.is_none() {
            return Ok(all);
        }
    }
}
