//! Intermediates from earlier registrations. Without them, a registration that omits an intermediate would
//! hide the authorities above a certificate.

use std::collections::BTreeSet;

use revoq_credentials::authority_path::AuthorityIndex;
use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{Fingerprint, PathCertificate, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::limits::KNOWN_INTERMEDIATES_MAX;
use crate::revocation::query::crls;
use crate::{authorities, certificates};

/// Candidates for the gaps in a path. They match by name; no signature has been verified.
#[derive(Default)]
pub(crate) struct KnownIntermediates {
    /// Each DER certificate, with the tenant that registered it.
    found: Vec<(TenantName, Vec<u8>)>,
    /// Whether the search stopped at [`KNOWN_INTERMEDIATES_MAX`].
    pub(crate) is_truncated: bool,
}

impl KnownIntermediates {
    /// Finds the intermediates with one of the subjects, and the intermediates above those. `issuers_of`
    /// returns the issuers of the trusted authorities with a subject, because a path may lead through these
    /// authorities.
    pub(crate) fn find(
        reader: &dyn Reader,
        mut subjects: Vec<Fingerprint>,
        issuers_of: impl Fn(&Fingerprint) -> Vec<Fingerprint>,
    ) -> Result<KnownIntermediates, ReadError> {
        let mut known = KnownIntermediates::default();
        let mut searched = Vec::new();
        while let Some(subject) = subjects.pop() {
            if searched.contains(&subject) {
                continue;
            }
            searched.push(subject);
            subjects.extend(issuers_of(&subject));
            let (mut from, to) = revoq_rows::prefix(authorities::keys::intermediates(&subject));
            while let Some((key, _)) = reader.scan(&from, &to, 1)?.pop() {
                if known.found.len() == KNOWN_INTERMEDIATES_MAX {
                    return Ok(KnownIntermediates { is_truncated: true, ..known });
                }
                let (prefix, tenant, der) = read(reader, &key)?;
                subjects
                    .extend(CertificateSummary::of(&der).iter().flat_map(CertificateSummary::issuer_hashes));
                known.found.push((tenant, der));
                // Skip the other certificates that were registered with this intermediate.
                (_, from) = revoq_rows::prefix(prefix);
            }
        }
        Ok(known)
    }

    /// The DER certificates of one tenant, or of all.
    pub(crate) fn of<'a>(&'a self, tenant: Option<&'a TenantName>) -> impl Iterator<Item = &'a Vec<u8>> {
        let is_wanted = move |owner| tenant.is_none_or(|tenant| tenant == owner);
        self.found.iter().filter(move |(owner, _)| is_wanted(owner)).map(|(_, der)| der)
    }
}

/// Appends the [known intermediates](revoq_credentials::KnownIntermediate) that a leaf's chain lacks, matching by name.
pub(crate) fn add_announced(
    reader: &dyn Reader,
    index: &AuthorityIndex,
    tenant: &TenantName,
    leaf: &PathCertificate,
    chain: &mut Vec<PathCertificate>,
) -> Result<(), ReadError> {
    let mut subjects: Vec<_> = chain.iter().chain([leaf]).map(|one| one.outline().issuer).collect();
    let given = chain.len();
    let mut searched = BTreeSet::new();
    while let Some(subject) = subjects.pop() {
        if !searched.insert(subject) {
            continue;
        }
        subjects.extend(index.issuers_of(&subject));
        for known in crls::announced(reader, tenant, Some(&subject))?
            .iter()
            .filter_map(|der| PathCertificate::new(der))
        {
            if known != *leaf && !chain[..given].iter().any(|own| own.has_subject_of(&known)) {
                subjects.push(known.outline().issuer);
                chain.push(known);
            }
        }
    }
    Ok(())
}

/// Whether a DER intermediate is well-formed, and no certificate of the tenant is registered with it.
pub(crate) fn is_unregistered(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<bool, ReadError> {
    let Some([prefix, _]) = authorities::keys::intermediate(tenant, der) else { return Ok(false) };
    Ok(reader.scan_prefix(prefix, 1)?.is_empty())
}

/// A tenant's registered intermediates with the name of a DER certificate's issuer, unless it is self-issued.
pub(crate) fn registered_issuers_of(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<Vec<Vec<u8>>, ReadError> {
    match CertificateSummary::of(der).filter(|certificate| !certificate.is_self_issued()) {
        Some(certificate) => registered_with_subject(reader, tenant, certificate.issuer_hashes()),
        None => Ok(Vec::new()),
    }
}

/// The DER of a tenant's registered intermediates with a subject, given as its hashes in both formats.
pub(crate) fn registered_with_subject(
    reader: &dyn Reader,
    tenant: &TenantName,
    hashes: [Fingerprint; 2],
) -> Result<Vec<Vec<u8>>, ReadError> {
    let [new, old] = hashes.map(|name| registered(reader, tenant, authorities::keys::intermediates(&name)));
    Ok(new?.union(&old?).cloned().collect())
}

/// The DER of a tenant's registered intermediates under a key prefix.
pub(super) fn registered(
    reader: &dyn Reader,
    tenant: &TenantName,
    prefix: Vec<u8>,
) -> Result<BTreeSet<Vec<u8>>, ReadError> {
    let mut found = BTreeSet::new();
    for_each(reader, prefix, |owner, der| found.extend((owner == *tenant).then_some(der)))?;
    Ok(found)
}

/// Visits the tenant and DER of the intermediates under a key prefix. Reads one index entry for each, however many
/// leaves were registered with it.
pub(super) fn for_each(
    reader: &dyn Reader,
    prefix: Vec<u8>,
    mut visit: impl FnMut(TenantName, Vec<u8>),
) -> Result<(), ReadError> {
    let (mut from, to) = revoq_rows::prefix(prefix);
    while let Some((key, _)) = reader.scan(&from, &to, 1)?.pop() {
        let (prefix, tenant, der) = read(reader, &key)?;
        visit(tenant, der);
        (_, from) = revoq_rows::prefix(prefix);
    }
    Ok(())
}

/// The intermediate that an index entry names: its key prefix, its tenant and its DER.
fn read(reader: &dyn Reader, key: &[u8]) -> Result<(Vec<u8>, TenantName, Vec<u8>), ReadError> {
    let id = certificates::query::id_from_index_key(key)?;
    let tenant = certificates::query::row_by_id(reader, &id)?.tenant;
    for companion in certificates::query::registration(reader, &id)?.unwrap_or_default().companions {
        if let Some(prefix) = authorities::keys::intermediate(&tenant, &companion.der)
            .into_iter()
            .flatten()
            .find(|own| key.starts_with(own))
        {
            return Ok((prefix, tenant, companion.der));
        }
    }
    Err(ReadError(format!("an index refers to an intermediate that certificate {id} does not have")))
}
