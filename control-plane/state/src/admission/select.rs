//! Resolves selectors. The refusals here are frozen because `apply` writes them to the audit log.

use revoq_credentials::{
    Authority, AuthorityName, Certificate, Device, DeviceCredential, DeviceName, Fingerprint, Millis,
    ObjectKind, Refusal, Selector, Tenant, TenantName,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::renewals::deleted_predecessors;
use crate::authorities::query::{authority, registers_on_first_use};
use crate::certificates::query::renewals::is_registered;
use crate::certificates::query::{
    SELECTOR_MATCH_MAX, row_by_fingerprint, rows_by_serial, rows_of_device, rows_of_index,
};
use crate::error::Error;
use crate::limits::count;
use crate::logins::query::{jwt, password, passwords_of_device, token_by_id, tokens_of_device};
use crate::read::{KeyRange, expect_found, row, successor};
use crate::revocation::suspension::SelectorRange;
use crate::tenants::query::{device, tenant};
use crate::{certificates, tenants};

/// The name of [`SELECTOR_MATCH_MAX`] in a refusal.
pub const SELECTOR_LIMIT: &str = "selector_match_max";
/// The number of index entries in one scan.
const ENTRIES_AT_ONCE: usize = count!(1_000, model: 2);

/// The objects that a selector matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SelectorMatches {
    /// Individual credentials, or a device with its credentials.
    Credentials {
        /// The device, if the selector names one.
        device: Option<Box<Device>>,
        /// The matching credentials.
        credentials: Vec<DeviceCredential>,
    },
    /// A tenant, with everything below it.
    Tenant(Tenant),
    /// An authority, with everything below it.
    Authority(Box<Authority>),
}

impl SelectorMatches {
    /// The fingerprints of the individually selected credentials.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        match self {
            SelectorMatches::Credentials { credentials, .. } => {
                credentials.iter().map(DeviceCredential::fingerprint).collect()
            }
            SelectorMatches::Tenant(_) | SelectorMatches::Authority(_) => Vec::new(),
        }
    }
}

/// Resolves a selector. Refuses a selector that matches nothing or more than [`SELECTOR_MATCH_MAX`]
/// credentials. A selected device may have no credentials.
pub fn select(reader: &dyn Reader, selector: &Selector) -> Result<SelectorMatches, Error> {
    match selector {
        Selector::Tenant(name) => {
            Ok(SelectorMatches::Tenant(expect_found(tenant(reader, name)?, "tenant", name.as_str())?))
        }
        Selector::Authority { tenant, name } => {
            let found = authority(reader, tenant, name)?;
            let found = expect_found(found, ObjectKind::Authority, &format!("{tenant}/{name}"))?;
            Ok(SelectorMatches::Authority(Box::new(found)))
        }
        Selector::Device { tenant, name } => {
            let found = expect_found(device(reader, tenant, name)?, "device", &format!("{tenant}/{name}"))?;
            let credentials = credentials_of_device(reader, tenant, name)?;
            Ok(SelectorMatches::Credentials { device: Some(Box::new(found)), credentials })
        }
        _ => Ok(SelectorMatches::Credentials { device: None, credentials: credentials(reader, selector)? }),
    }
}

/// The credentials that a selector matches. Refuses a selector that matches none, or too many.
fn credentials(reader: &dyn Reader, selector: &Selector) -> Result<Vec<DeviceCredential>, Error> {
    let found = select_range(reader, selector, &SelectorRange::ALL)?;
    if found.is_empty() {
        return Err(not_found_refusal(selector).into());
    }
    Ok(found)
}

/// The credentials in a part of a selection. Refuses more than [`SELECTOR_MATCH_MAX`].
pub fn select_range(
    reader: &dyn Reader,
    selector: &Selector,
    range: &SelectorRange,
) -> Result<Vec<DeviceCredential>, Error> {
    let found = find(reader, selector, range)?;
    if found.len() > SELECTOR_MATCH_MAX {
        let remedy = "it names more credentials than one command may change; narrow it, for example by an earlier \
                      time, or name the authority or the tenant, which are changed as such";
        return Err(Refusal::limit(SELECTOR_LIMIT, SELECTOR_MATCH_MAX as u64, remedy).into());
    }
    Ok(found)
}

/// Divides a selection into parts of about a tenth of [`SELECTOR_MATCH_MAX`], which leaves room for it to grow.
pub fn selector_ranges(reader: &dyn Reader, selector: &Selector) -> Result<Vec<SelectorRange>, ReadError> {
    let Some(KeyRange { mut from, to }) = index_range(reader, selector)? else {
        return Ok(vec![SelectorRange::ALL]);
    };
    let mut ranges = Vec::new();
    let mut start = Vec::new();
    let mut count = 0;
    while let entries @ [.., (last, _)] = &reader.scan(&from, &to, ENTRIES_AT_ONCE)?[..] {
        for (key, bytes) in entries {
            if count > SELECTOR_MATCH_MAX / 10 {
                let from = std::mem::replace(&mut start, key.clone());
                ranges.push(SelectorRange { from, to: Some(key.clone()) });
                count = 0;
            }
            count += match selector {
                Selector::Label { tenant, .. } => {
                    credentials_of_device(reader, tenant, &decode_row(key, bytes)?)?.len()
                }
                _ => 1,
            };
        }
        from = successor(last);
    }
    ranges.push(SelectorRange { from: start, to: None });
    Ok(ranges)
}

/// The index keys of a selector by label or time.
fn index_range(reader: &dyn Reader, selector: &Selector) -> Result<Option<KeyRange>, ReadError> {
    Ok(match selector {
        Selector::Label { tenant, key, value } => {
            Some(KeyRange::prefix(tenants::keys::labelled(tenant, key, value)))
        }
        Selector::IssuedBefore { tenant, authority, time } => {
            let prefix = time_index(tenant, authority.as_ref());
            // The index has the time of registration, which on first use says nothing about the time of issue.
            Some(match registers_on_first_use(reader, tenant)? {
                true => KeyRange::prefix(prefix),
                false => KeyRange { from: prefix.clone(), to: certificates::keys::issued(prefix, *time) },
            })
        }
        _ => None,
    })
}

/// The external certificates of a device that a rule has created count as issued at their notBefore.
fn is_issued_before(reader: &dyn Reader, certificate: &Certificate, time: Millis) -> Result<bool, ReadError> {
    Ok(certificate.issued < time
        || (certificate.not_before < time
            && is_registered(reader, certificate)?
            && device(reader, &certificate.tenant, &certificate.device)?
                .is_some_and(|of| of.made_by.is_some())))
}

/// Identifies the matches of a selector, whatever their states.
pub fn selection_digest(credentials: &[DeviceCredential]) -> Fingerprint {
    Fingerprint::of(&credentials.iter().flat_map(|one| one.fingerprint().0).collect::<Vec<_>>())
}

fn find(
    reader: &dyn Reader,
    selector: &Selector,
    range: &SelectorRange,
) -> Result<Vec<DeviceCredential>, ReadError> {
    let keys = range.narrow(index_range(reader, selector)?.unwrap_or_default());
    let certificates = match selector {
        Selector::Id(id) => row(reader, &certificates::keys::certificate(id))?.into_iter().collect(),
        Selector::Fingerprint(fingerprint) => row_by_fingerprint(reader, fingerprint)?.into_iter().collect(),
        Selector::Serial { issuer, serial } => rows_by_serial(reader, issuer, serial)?,
        Selector::IssuedBefore { tenant, authority, time } => {
            let candidates = rows_of_index(reader, &keys, SELECTOR_MATCH_MAX + 1)?;
            // A truncated list must be refused, so it is not filtered.
            let is_truncated = candidates.len() > SELECTOR_MATCH_MAX;
            let mut found = Vec::new();
            for certificate in candidates {
                if is_truncated || is_issued_before(reader, &certificate, *time)? {
                    found.push(certificate);
                }
            }
            if range.is_first() {
                let period = Millis(0)..*time;
                found.extend(deleted_predecessors(
                    reader,
                    tenant,
                    authority.as_ref(),
                    period,
                    SELECTOR_MATCH_MAX,
                )?);
            }
            found
        }
        Selector::Password { tenant, username } => {
            let password = password(reader, tenant, username)?;
            return Ok(password
                .map(|password| DeviceCredential::Password(Box::new(password)))
                .into_iter()
                .collect());
        }
        Selector::Token(id) => {
            let token = token_by_id(reader, id)?;
            return Ok(token.map(|token| DeviceCredential::Token(Box::new(token))).into_iter().collect());
        }
        Selector::Device { tenant, name } => return credentials_of_device(reader, tenant, name),
        Selector::DeviceTokens { tenant, name } => {
            let tokens = tokens_of_device(reader, tenant, name)?.into_iter();
            return Ok(tokens.map(|token| DeviceCredential::Token(Box::new(token))).collect());
        }
        Selector::Label { tenant, .. } => return with_label(reader, tenant, keys),
        Selector::Tenant(_) | Selector::Authority { .. } => Vec::new(),
    };
    Ok(into_credentials(certificates).collect())
}

fn into_credentials(certificates: Vec<Certificate>) -> impl Iterator<Item = DeviceCredential> {
    certificates.into_iter().map(|certificate| DeviceCredential::Certificate(Box::new(certificate)))
}

/// The certificates, passwords, tokens and JWT identity of a device. Limits bound their number.
fn credentials_of_device(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Vec<DeviceCredential>, ReadError> {
    let certificates = rows_of_device(reader, tenant, device)?;
    let passwords = passwords_of_device(reader, tenant, device)?;
    let passwords = passwords.into_iter().map(|password| DeviceCredential::Password(Box::new(password)));
    let tokens = tokens_of_device(reader, tenant, device)?;
    let tokens = tokens.into_iter().map(|token| DeviceCredential::Token(Box::new(token)));
    let jwts = jwt::identity(reader, tenant, device)?.map(Box::new).map(DeviceCredential::Jwt);
    Ok(into_credentials(certificates).chain(passwords).chain(tokens).chain(jwts).collect())
}

/// The credentials of the devices in a label index. Stops once the limit is exceeded.
fn with_label(
    reader: &dyn Reader,
    tenant: &TenantName,
    KeyRange { mut from, to }: KeyRange,
) -> Result<Vec<DeviceCredential>, ReadError> {
    let mut found = Vec::new();
    loop {
        let entries = reader.scan(&from, &to, ENTRIES_AT_ONCE)?;
        let exhausted = entries.len() < ENTRIES_AT_ONCE;
        for (key, bytes) in entries {
            let device: DeviceName = decode_row(&key, &bytes)?;
            found.extend(credentials_of_device(reader, tenant, &device)?);
            from = successor(&key);
        }
        if exhausted || found.len() > SELECTOR_MATCH_MAX {
            return Ok(found);
        }
    }
}

fn not_found_refusal(selector: &Selector) -> Refusal {
    match selector {
        Selector::Id(id) => Refusal::not_found("certificate", id),
        Selector::Fingerprint(fingerprint) => Refusal::not_found("certificate with fingerprint", fingerprint),
        Selector::Serial { issuer, serial } => {
            Refusal::not_found(ObjectKind::Serial, &format!("{serial} of issuer {issuer}"))
        }
        Selector::Password { tenant, username } => {
            Refusal::not_found("password", &format!("{tenant}/{username}"))
        }
        Selector::Token(id) => Refusal::not_found("token", id),
        Selector::DeviceTokens { tenant, name } => {
            Refusal::not_found("token of device", &format!("{tenant}/{name}"))
        }
        other => Refusal::not_found(ObjectKind::Selection, other),
    }
}

pub(super) fn time_index(tenant: &TenantName, authority: Option<&AuthorityName>) -> Vec<u8> {
    match authority {
        Some(_) => certificates::keys::of_authority(tenant, authority),
        None => certificates::keys::of_tenant(tenant),
    }
}
