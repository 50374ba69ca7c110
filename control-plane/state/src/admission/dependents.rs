//! Finds the certificates whose sessions a change may end without listing them.
//!
//! The search descends from the changed CAs by name alone, so it finds every certificate from which a path
//! ascends to them. It may find more: [`View::ends_session`](revoq_credentials::View::ends_session) decides.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::lineage::LineageChange;
use revoq_credentials::x509::{CertificateSummary, name_id};
use revoq_credentials::{
    Authority, AuthorityName, Certificate, CertificateId, Change, Fingerprint, KnownIntermediate,
    RevokedSerial, Serial, TenantName, x509,
};
use revoq_rows::{ReadError, Reader, prefix};

use super::lineages;
use crate::certificates::query::{id_from_index_key, registration};
use crate::format::has_format_4;
use crate::keys::table;
use crate::read::{row, rows, successor};
use crate::{authorities, certificates, recovery};

/// The number of index entries that are read at a time.
const PAGE: usize = 1000;

/// The tenant in which a change may end the sessions of credentials that it does not list.
pub fn tenant(change: &Change) -> Option<&TenantName> {
    match change {
        Change::Tenant { name, state, .. } => state.ends_sessions(None).then_some(name),
        Change::Authority(authority) => authority.state.ends_sessions(None).then_some(&authority.tenant),
        Change::SerialRevoked(RevokedSerial { tenant, .. })
        | Change::Intermediate(KnownIntermediate { tenant, .. })
        | Change::Lineage(LineageChange::Exemption(tenant, _, None)) => Some(tenant),
        _ => None,
    }
}

/// The certificates that depend on these changes of a [`tenant`], or `None` if any of its credentials may.
pub fn certificates(
    reader: &dyn Reader,
    tenant: &TenantName,
    changes: &[Change],
) -> Result<Option<Vec<Fingerprint>>, ReadError> {
    let Some(indexes) = indexes(reader, tenant, changes)? else { return Ok(None) };
    let mut ids = BTreeSet::new();
    let mut found = Vec::new();
    for (mut from, to) in indexes.into_iter().map(prefix) {
        while let entries = reader.scan(&from, &to, PAGE)?
            && let Some((last, _)) = entries.last()
        {
            from = successor(last);
            for (key, _) in &entries {
                ids.insert(id_from_index_key(key)?);
            }
        }
    }
    for id in ids {
        let certificate: Option<Certificate> = row(reader, &certificates::keys::certificate(&id))?;
        found.extend(certificate.filter(|one| one.tenant == *tenant).map(|one| one.fingerprint));
    }
    Ok(Some(found))
}

/// The prefixes of the index entries of those certificates.
fn indexes(
    reader: &dyn Reader,
    tenant: &TenantName,
    changes: &[Change],
) -> Result<Option<Vec<Vec<u8>>>, ReadError> {
    let renewers = lineages::issuers_of_ended(reader, tenant)?;
    // After a recovery, a successor may have no row.
    if !has_format_4(reader)? || !(renewers.is_empty() || recovery::query::gaps(reader)?.is_empty()) {
        return Ok(None);
    }
    let mut affected = AffectedCas::default();
    let mut indexes = Vec::new();
    let of_issuer =
        |issuer: &[u8]| [certificates::keys::registered_by(issuer), certificates::keys::issuer(issuer)];
    for change in changes {
        match change {
            Change::Authority(authority) => affected.add_authority(&authority.name, &authority.der),
            Change::Intermediate(intermediate) => affected.add(&intermediate.der),
            Change::SerialRevoked(RevokedSerial { issuer, serial, .. }) => {
                affected.serials.insert((name_id(issuer), serial.clone()));
                indexes.extend(of_issuer(issuer).map(|index| certificates::keys::with_serial(index, serial)));
            }
            Change::Lineage(LineageChange::Exemption(..)) => {}
            _ => return Ok(None),
        }
    }
    affected.add_revoked_companions(reader)?;
    affected.descend(reader, tenant)?;
    indexes.extend(
        affected
            .authorities
            .union(&renewers)
            .map(|name| certificates::keys::of_authority(tenant, Some(name))),
    );
    for (subject, der) in &affected.subjects {
        let Ok(parsed) = x509::parse(der) else { return Ok(None) };
        indexes.extend(of_issuer(&parsed.subject));
        indexes.extend([
            authorities::keys::companion_issuer(subject),
            authorities::keys::intermediates(subject),
        ]);
    }
    Ok(Some(indexes))
}

/// The changed CAs, and those below them.
#[derive(Default)]
struct AffectedCas {
    authorities: BTreeSet<AuthorityName>,
    /// For each name id, a DER certificate with that subject.
    subjects: BTreeMap<Fingerprint, Vec<u8>>,
    /// The revoked serial numbers, with the name ids of their issuers.
    serials: BTreeSet<(Fingerprint, Serial)>,
}

impl AffectedCas {
    fn add(&mut self, der: &[u8]) {
        self.subjects.extend(CertificateSummary::of(der).map(|summary| (summary.subject, der.to_vec())));
    }

    fn add_authority(&mut self, name: &AuthorityName, der: &[u8]) {
        self.authorities.insert(name.clone());
        self.add(der);
    }

    fn reaches(&self, der: &[u8]) -> bool {
        CertificateSummary::of(der).is_some_and(|CertificateSummary { issuer, subject, serial, .. }| {
            self.subjects.contains_key(&issuer)
                || self.subjects.contains_key(&subject)
                || serial.is_some_and(|serial| self.serials.contains(&(issuer, serial)))
        })
    }

    /// Adds the intermediates with a revoked serial number that were registered together with their leaves. Reads
    /// one registration per distinct intermediate.
    fn add_revoked_companions(&mut self, reader: &dyn Reader) -> Result<(), ReadError> {
        let mut has_companions = false;
        for (issuer, _) in &self.serials {
            has_companions |= !reader.scan_prefix(authorities::keys::companion_issuer(issuer), 1)?.is_empty();
        }
        let (mut from, to) = prefix(table(authorities::keys::INTERMEDIATES));
        while has_companions && let Some((mut key, _)) = reader.scan(&from, &to, 1)?.pop() {
            for companion in registration(reader, &id_from_index_key(&key)?)?.unwrap_or_default().companions {
                if self.reaches(&companion.der) {
                    self.add(&companion.der);
                }
            }
            key.truncate(key.len() - size_of::<CertificateId>());
            from = prefix(key).1;
        }
        Ok(())
    }

    /// Adds the tenant's authorities and known intermediates below the CAs, until none is left.
    fn descend(&mut self, reader: &dyn Reader, tenant: &TenantName) -> Result<(), ReadError> {
        let authorities: Vec<Authority> = rows(reader, authorities::keys::authorities(tenant), usize::MAX)?;
        let known: Vec<KnownIntermediate> =
            rows(reader, authorities::keys::announced_intermediates(tenant, None), usize::MAX)?;
        loop {
            let before = self.subjects.len();
            for authority in &authorities {
                if authority.chain().any(|der| self.reaches(der)) {
                    self.add_authority(&authority.name, &authority.der);
                }
            }
            for KnownIntermediate { der, .. } in &known {
                if self.reaches(der) {
                    self.add(der);
                }
            }
            if self.subjects.len() == before {
                return Ok(());
            }
        }
    }
}
