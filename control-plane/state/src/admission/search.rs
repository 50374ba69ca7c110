//! Finds certificates and tokens by a serial number, or by the start of an identifier.

use revoq_credentials::ids::IdentifierQuery;
use revoq_credentials::{CertificateId, DeviceCredential, Serial, TenantName};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::certificates::query::{id_from_index_key, row_by_id};
use crate::keys::table;
use crate::read::successor;
use crate::{certificates, logins};

/// The length of the table prefix and the issuer's hash, in a key of the serial number index.
const ISSUER_KEY_BYTES: usize = 2 + 32;
const BATCH_ROWS: usize = 256;

/// The prefixes that follow the issuer in matching keys of the serial number index: a length, then bytes.
fn serial_keys(query: &IdentifierQuery) -> Vec<Vec<u8>> {
    let whole = query.serials().iter().map(|serial| (serial.as_bytes().len(), serial.as_bytes()));
    let longer = query
        .prefix()
        .into_iter()
        .flat_map(|start| (start.len() + 1..=Serial::LENGTH_MAX).map(move |length| (length, start)));
    let key = |(length, bytes): (usize, &[u8])| Some([&[u8::try_from(length).ok()?], bytes].concat());
    whole.chain(longer).filter_map(key).collect()
}

/// Returns up to `limit` matching credentials of one tenant, or of all. Certificates have no DER.
///
/// Serial numbers are indexed by issuer, so the cost grows with the number of distinct issuer names.
pub fn credentials(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
    query: &IdentifierQuery,
    limit: usize,
) -> Result<Vec<DeviceCredential>, ReadError> {
    let mut search = Search { reader, tenant, limit, found: Vec::new() };
    if let Some(prefix) = query.prefix() {
        let within = |table: [u8; 2]| [&table, prefix].concat();
        search.scan(within(certificates::keys::CERTIFICATES), |key, _| {
            certificate(reader, &id_from_index_key(key)?)
        })?;
        search.scan(within(certificates::keys::CERTIFICATE_FINGERPRINTS), |key, id| {
            certificate(reader, &decode_row(key, id)?)
        })?;
        search.scan(within(logins::keys::TOKENS), |key, row| {
            Ok(DeviceCredential::Token(Box::new(decode_row(key, row)?)))
        })?;
    }
    search.scan_serials(&serial_keys(query))?;
    Ok(search.found)
}

fn certificate(reader: &dyn Reader, id: &CertificateId) -> Result<DeviceCredential, ReadError> {
    Ok(DeviceCredential::Certificate(Box::new(row_by_id(reader, id)?)))
}

struct Search<'a> {
    reader: &'a dyn Reader,
    tenant: Option<&'a TenantName>,
    limit: usize,
    found: Vec<DeviceCredential>,
}

impl Search<'_> {
    fn has_room(&self) -> bool {
        self.found.len() < self.limit
    }

    fn add(&mut self, credential: DeviceCredential) {
        let is_new = self.found.iter().all(|other| other.fingerprint() != credential.fingerprint());
        if is_new && self.has_room() && self.tenant.is_none_or(|tenant| tenant == credential.tenant()) {
            self.found.push(credential);
        }
    }

    fn scan(
        &mut self,
        prefix: Vec<u8>,
        read: impl Fn(&[u8], &[u8]) -> Result<DeviceCredential, ReadError>,
    ) -> Result<(), ReadError> {
        let (mut from, to) = revoq_rows::prefix(prefix);
        while self.has_room() {
            let rows = self.reader.scan(&from, &to, BATCH_ROWS)?;
            let Some((last, _)) = rows.last() else { break };
            from = successor(last);
            for (key, value) in &rows {
                self.add(read(key, value)?);
            }
        }
        Ok(())
    }

    /// Reads the keys of small issuers, such as self-signed certificates, in batches. If an issuer fills a batch,
    /// looks up the serial numbers below it and skips its other keys.
    fn scan_serials(&mut self, wanted: &[Vec<u8>]) -> Result<(), ReadError> {
        let reader = self.reader;
        let read = |key: &[u8], _: &[u8]| certificate(reader, &id_from_index_key(key)?);
        let (mut from, to) = revoq_rows::prefix(table(certificates::keys::ISSUER_SERIALS));
        while self.has_room() && !wanted.is_empty() {
            let rows = reader.scan(&from, &to, BATCH_ROWS)?;
            let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else { break };
            if let Some(issuer) = first.get(..ISSUER_KEY_BYTES).filter(|issuer| last.starts_with(issuer)) {
                for serial in wanted {
                    self.scan([issuer, serial].concat(), read)?;
                }
                (_, from) = revoq_rows::prefix(issuer.to_vec());
                continue;
            }
            for (key, value) in &rows {
                let serial = key.get(ISSUER_KEY_BYTES..).unwrap_or_default();
                if wanted.iter().any(|wanted| serial.starts_with(wanted)) {
                    self.add(read(key, value)?);
                }
            }
            from = successor(last);
        }
        Ok(())
    }
}
