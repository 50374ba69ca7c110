//! The entries of a CRL (RFC 5280 sections 5.1.2.6 and 5.3).

use revoq_credentials::RevocationReason;
use revoq_proto::convert::values::revocation_reason;
use revoq_state::revocation::crl::{CrlEntry, ListedSerial};

use super::der::{Cursor, ENUMERATED, INTEGER, SEQUENCE};
use super::{CrlError, UnverifiedCrl};

const REASON_CODE: &[u8] = &[0x55, 29, 21];
const HOLD_INSTRUCTION_CODE: &[u8] = &[0x55, 29, 23];
const INVALIDITY_DATE: &[u8] = &[0x55, 29, 24];
const CERTIFICATE_ISSUER: &[u8] = &[0x55, 29, 29];
const REMOVE_FROM_CRL: u8 = 8;
/// The length of the shortest time, `YYMMDDHHMMZ`. Requiring it bounds the entries per byte of input.
const TIME_BYTES_MIN: usize = 11;

/// The entries of a CRL, in its order.
#[derive(Debug, Default)]
pub struct CrlEntries {
    pub listed: Vec<CrlEntry>,
    /// The number of entries whose serial number is empty or too long for any certificate that is accepted.
    pub skipped: u64,
}

impl UnverifiedCrl<'_> {
    /// Reads all entries. A malformed entry is an error.
    pub fn entries(&self) -> Result<CrlEntries, CrlError> {
        let mut all = Cursor::new("revokedCertificates", self.entries);
        let mut entries = CrlEntries::default();
        while !all.rest.is_empty() {
            let mut fields = all.sequence("revokedCertificates")?;
            let serial = ListedSerial::from_der_contents(fields.required(INTEGER)?.contents);
            if fields.time()?.is_none_or(|time| time.contents.len() < TIME_BYTES_MIN) {
                return Err(CrlError::Malformed("revocationDate"));
            }
            let reason = reason(fields.optional(SEQUENCE)?.map_or_default(|all| all.contents))?;
            fields.end()?;
            match serial {
                Some(serial) => entries.listed.push(CrlEntry { serial, reason }),
                None => entries.skipped += 1,
            }
        }
        Ok(entries)
    }
}

/// Returns the reason in an entry's extensions, or `None` for removeFromCRL.
fn reason(extensions: &[u8]) -> Result<Option<RevocationReason>, CrlError> {
    let mut extensions = Cursor::new("crlEntryExtensions", extensions);
    let mut code = None;
    while let Some(extension) = extensions.extension()? {
        match extension.oid {
            REASON_CODE if code.is_some() => return Err(extensions.malformed()),
            REASON_CODE => code = Some(Cursor::new("reasonCode", extension.value).last(ENUMERATED)?),
            CERTIFICATE_ISSUER => return Err(CrlError::Indirect),
            HOLD_INSTRUCTION_CODE | INVALIDITY_DATE => {}
            _ => extension.ignore()?,
        }
    }
    match code.unwrap_or(&[0]) {
        [REMOVE_FROM_CRL] => Ok(None),
        // A certificate that is listed for an unknown reason is still revoked.
        [code] => Ok(Some(revocation_reason("reasonCode", i32::from(*code)).unwrap_or_default())),
        _ => Err(CrlError::Malformed("reasonCode")),
    }
}
