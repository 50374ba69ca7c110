//! Finds devices that stand for several chips, because a first-use rule gives all their certificates one name.

use std::collections::{BTreeMap, HashSet};

use revoq_credentials::{Device, Millis, State, TenantName, x509};
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, CertificateFilter};

use crate::admin::cluster::warnings::first_few;

/// A device that renews its certificate has two valid keys for a while.
const SUSPICIOUS_KEYS: u32 = 3;
/// The most certificates to read of one device or authority.
const SAMPLE_MAX: usize = 64;
/// The number of certificates that all authorities share, as long as each gets a useful sample.
const SAMPLES_TOTAL: usize = 1_024;

/// A device with many keys.
pub(crate) struct SharedDevice {
    /// The problem, as a clause.
    pub(crate) cause: String,
    /// A sentence without its full stop.
    pub(crate) remedy: String,
}

/// Checks whether the rule that created a device has registered many keys for it that are still valid.
pub(crate) fn check(
    reader: &dyn Reader,
    device: &Device,
    now: Millis,
) -> Result<Option<SharedDevice>, ReadError> {
    let Device { tenant, name, made_by: Some(authority), certificates: SUSPICIOUS_KEYS.., .. } = device
    else {
        return Ok(None);
    };
    let filter = CertificateFilter { device: Some(name.clone()), ..CertificateFilter::default() };
    let mut sample = query::list_certificates(reader, tenant, &filter, SAMPLE_MAX, None)?.items;
    sample.retain(|one| {
        one.authority == device.made_by && one.status.state < State::Revoked && one.not_after >= now
    });
    let keys = sample.iter().filter_map(|one| x509::key_id(&one.der)).collect::<HashSet<_>>().len();
    if keys < SUSPICIOUS_KEYS as usize {
        return Ok(None);
    }
    let mode = query::authority(reader, tenant, authority)?.and_then(|authority| authority.first_use);
    let mode = if mode.is_some_and(|rule| rule.needs_approval()) { "on-approval" } else { "on-first-use" };
    Ok(Some(SharedDevice {
        cause: format!(
            "at least {keys} different keys have been registered as device {tenant}/{name}, so they share its \
             topics and permissions"
        ),
        remedy: format!(
            "If they are different devices, run `revoqctl authority registration {authority} {mode} --device-name \
             '${{serial}}' --tenant {tenant}`, delete this device, and register each of its certificates again"
        ),
    }))
}

/// Returns the warnings for one tenant, or for all. Certificates are listed in the order of their random ids, so
/// the first page of an authority is a sample in which a common name stands out.
pub(crate) fn warnings(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
    now: Millis,
) -> Result<Vec<String>, ReadError> {
    let mut authorities = query::all_authorities(reader)?;
    authorities.retain(|one| {
        one.first_use.is_some()
            && one.state < State::Revoked
            && scope.is_none_or(|scope| one.tenant == *scope)
    });
    let size = (SAMPLES_TOTAL / authorities.len().max(1)).clamp(4, SAMPLE_MAX);
    let mut found = BTreeMap::new();
    for authority in authorities {
        let filter = CertificateFilter { authority: Some(authority.name), ..CertificateFilter::default() };
        let mut counts = BTreeMap::<_, usize>::new();
        for certificate in query::list_certificates(reader, &authority.tenant, &filter, size, None)?.items {
            *counts.entry(certificate.device).or_insert(0) += 1;
        }
        if let Some((name, 2..)) = counts.into_iter().max_by_key(|(_, count)| *count)
            && let Some(device) = query::device(reader, &authority.tenant, &name)?
            && let Some(SharedDevice { cause, remedy }) = check(reader, &device, now)?
        {
            found.insert((authority.tenant, name), format!("{cause}. {remedy}"));
        }
    }
    Ok(first_few(found.into_values(), "devices have many keys"))
}
