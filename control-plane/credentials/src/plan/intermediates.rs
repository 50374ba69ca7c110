//! Intermediates from earlier registrations. Without them, a registration that omits an intermediate would
//! hide the authorities above a certificate.

use crate::authority_path::PathCertificate;
use crate::ids::Fingerprint;
use crate::keys;
use crate::limits::KNOWN_INTERMEDIATES_MAX;
use crate::names::TenantName;
use crate::query;
use revoq_rows::{ReadError, Reader};

/// Candidates for the gaps in a path. They match by name; no signature has been verified.
#[derive(Default)]
pub(super) struct KnownIntermediates {
    /// Each DER certificate, with the tenant that registered it.
    found: Vec<(TenantName, Vec<u8>)>,
    /// Whether the search stopped at [`KNOWN_INTERMEDIATES_MAX`].
    pub(super) is_truncated: bool,
}

impl KnownIntermediates {
    /// Finds the intermediates with one of the subjects, and the intermediates above those. `issuers_of`
    /// returns the issuers of the trusted authorities with a subject, because a path may lead through these
    /// authorities.
    pub(super) fn find(
        reader: &dyn Reader,
        mut subjects: Vec<Fingerprint>,
        issuers_of: impl Fn(&Fingerprint) -> Vec<Fingerprint>,
    ) -> Result<KnownIntermediates, ReadError> {
        let (mut known, mut searched) = (KnownIntermediates::default(), Vec::new());
        while let Some(subject) = subjects.pop() {
            if searched.contains(&subject) {
                continue;
            }
            searched.push(subject);
            subjects.extend(issuers_of(&subject));
            let (mut from, to) = revoq_rows::prefix(keys::intermediates(&subject));
            while let Some((key, _)) = reader.scan(&from, &to, 1)?.pop() {
                if known.found.len() == KNOWN_INTERMEDIATES_MAX {
                    return Ok(KnownIntermediates { is_truncated: true, ..known });
                }
                let (prefix, tenant, der) = read(reader, &key)?;
                subjects.extend(PathCertificate::new(&der).map(|found| found.outline().issuer));
                known.found.push((tenant, der));
                // Skip the other certificates that were registered with this intermediate.
                (_, from) = revoq_rows::prefix(prefix);
            }
        }
        Ok(known)
    }

    /// The DER certificates of one tenant, or of all.
    pub(super) fn of<'a>(&'a self, tenant: Option<&'a TenantName>) -> impl Iterator<Item = &'a Vec<u8>> {
        let is_wanted = move |owner| tenant.is_none_or(|tenant| tenant == owner);
        self.found.iter().filter(move |(owner, _)| is_wanted(owner)).map(|(_, der)| der)
    }
}

/// The intermediate that an index entry names: its key prefix, its tenant and its DER.
pub(super) fn read(reader: &dyn Reader, key: &[u8]) -> Result<(Vec<u8>, TenantName, Vec<u8>), ReadError> {
    let id = query::id_from_index_key(key)?;
    let tenant = query::row_by_id(reader, &id)?.tenant;
    for companion in query::registration(reader, &id)?.unwrap_or_default().companions {
        if let Some(prefix) = keys::intermediate(&tenant, &companion.der).filter(|own| key.starts_with(own)) {
            return Ok((prefix, tenant, companion.der));
        }
    }
    Err(ReadError(format!("an index refers to an intermediate that certificate {id} does not have")))
}
