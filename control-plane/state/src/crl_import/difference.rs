//! The difference between a list and the stored entries of its source.

use revoq_credentials::CertificateId;
use revoq_rows::{ReadError, Reader};

use crate::plan;
use crate::revocation::crl::sequence::ImportMode;
use crate::revocation::crl::{CrlEntry, CrlSource, ListedSerial};
use crate::revocation::query::crls;

#[derive(Debug, Default)]
pub(crate) struct EntryDifference {
    /// The entries to write or remove, ordered by serial number.
    pub(super) changes: Vec<CrlEntry>,
    /// The number of stored entries once the changes are applied.
    pub(super) total: u64,
}

impl EntryDifference {
    /// Merges the sorted entries of a list with the stored ones, a page at a time.
    pub(super) fn new(
        reader: &dyn Reader,
        source: &CrlSource,
        listed: &[CrlEntry],
        mode: ImportMode,
    ) -> Result<EntryDifference, ReadError> {
        let mut difference = EntryDifference::default();
        let mut listed = listed.iter().copied().peekable();
        let mut page = crls::entries_after(reader, source.id, None)?;
        while let Some(last) = page.last().copied() {
            for stored in page {
                while let Some(new) = listed.next_if(|entry| entry.serial < stored.serial) {
                    difference.merge(mode, CrlEntry { reason: None, ..new }, Some(new));
                }
                difference.merge(mode, stored, listed.next_if(|entry| entry.serial == stored.serial));
            }
            page = crls::entries_after(reader, source.id, Some(last.serial))?;
        }
        listed.for_each(|new| difference.merge(mode, CrlEntry { reason: None, ..new }, Some(new)));
        Ok(difference)
    }

    fn merge(&mut self, mode: ImportMode, stored: CrlEntry, listed: Option<CrlEntry>) {
        let reason = mode.merge(stored, listed);
        self.total += u64::from(reason.is_some());
        if reason != stored.reason {
            self.changes.push(CrlEntry { reason, ..stored });
        }
    }

    /// The sorted entries of the known CA certificates that the source must deny and does not deny yet.
    pub(super) fn issuers(
        &self,
        reader: &dyn Reader,
        source: &CrlSource,
    ) -> Result<Vec<CrlEntry>, ReadError> {
        let mut found = Vec::new();
        for der in plan::authorities::listable_issuers(reader, &source.tenant)? {
            let Some(serial) = ListedSerial::of_certificate(&der) else { continue };
            let entry = self.resulting_entry(reader, source, serial)?;
            let mut is_due = entry.is_hold() && source.held_issuers.binary_search(&serial).is_err();
            for revoked in source.revoked_serials(entry) {
                is_due |= crls::is_new_revocation(reader, &revoked)?;
            }
            if is_due && source.covers(&der) {
                found.push(entry);
            }
        }
        found.sort_by_key(|entry| entry.serial);
        found.dedup();
        Ok(found)
    }

    /// The number of known CA certificates that are on hold once the changes are applied.
    pub(super) fn held_issuers(&self, reader: &dyn Reader, source: &CrlSource) -> Result<usize, ReadError> {
        let mut held = self.issuers(reader, source)?;
        for serial in &source.held_issuers {
            held.push(self.resulting_entry(reader, source, *serial)?);
        }
        Ok(held.into_iter().filter(CrlEntry::is_hold).count())
    }

    /// The allowed certificates that have a listed serial number, but were restored without their DER. Their
    /// issuer cannot be verified, so they are suspended as a precaution.
    pub(super) fn precautions(
        &self,
        reader: &dyn Reader,
        source: &CrlSource,
    ) -> Result<Vec<CertificateId>, ReadError> {
        let mut found = Vec::new();
        for certificate in plan::incomplete_certificates(reader, Some(&source.tenant))? {
            let serials = [false, true].map(|sign| ListedSerial::new(certificate.serial.as_bytes(), sign));
            for serial in serials.into_iter().flatten().filter(|_| !certificate.status.state.is_denied()) {
                found.extend(self.resulting_entry(reader, source, serial)?.reason.map(|_| certificate.id));
            }
        }
        found.dedup();
        Ok(found)
    }

    fn resulting_entry(
        &self,
        reader: &dyn Reader,
        source: &CrlSource,
        serial: ListedSerial,
    ) -> Result<CrlEntry, ReadError> {
        Ok(match self.changes.binary_search_by_key(&serial, |entry| entry.serial) {
            Ok(position) => self.changes[position],
            Err(_) => CrlEntry { serial, reason: crls::stored_reason(reader, source.id, serial)? },
        })
    }
}
