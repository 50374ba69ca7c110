//! Finds devices that stand for several chips, because a rule with `several_keys` gives their certificates one name.

use std::collections::HashSet;

use revoq_credentials::{Device, Millis, State, x509};
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, CertificateFilter};

/// A device that renews its certificate has two valid keys for a while.
const SUSPICIOUS_KEYS: u32 = 3;
/// The most certificates to read of one device.
const SAMPLE_MAX: usize = 64;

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
