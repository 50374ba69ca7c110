//! Relates the keys of a CA. A CA is a name below one trust anchor, and may have several keys.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use revoq_credentials::x509::SignatureCheck;
use revoq_credentials::{Fingerprint, PathCertificate, TenantName, x509};
use revoq_rows::{ReadError, Reader};

use super::intermediates;
use crate::revocation::crl::CrlSource;
use crate::revocation::query::crls;

type Certificates = Vec<Rc<PathCertificate>>;

/// The certificates with a name, which remember the signatures that were checked.
type ByName = BTreeMap<[Fingerprint; 2], Certificates>;

/// What [`KnownCas::add_other_keys`] has found for earlier sources. It is valid while no CA certificate is stored.
#[derive(Default)]
pub(crate) struct KeySearch {
    named: ByName,
    /// Each DER certificate with all of its possible issuers.
    above: BTreeMap<Vec<u8>, Certificates>,
}

/// The CA certificates that a tenant knows. `apply` depends on the results.
pub(crate) struct KnownCas {
    tenant: TenantName,
    /// The chains of all authorities, including deleted ones.
    trusted: Certificates,
    /// The issuers of the sources that an administrator added.
    followed: Certificates,
    /// Certificates that are being registered.
    offered: Certificates,
}

impl KnownCas {
    pub(crate) fn new(
        reader: &dyn Reader,
        tenant: &TenantName,
        sources: &[CrlSource],
    ) -> Result<KnownCas, ReadError> {
        let added = sources.iter().filter(|source| !source.config.is_discovered);
        Ok(KnownCas {
            tenant: tenant.clone(),
            trusted: parsed(crls::authority_certificates(reader, tenant)?),
            followed: parsed(added.map(|source| &source.config.issuer).collect::<BTreeSet<_>>()),
            offered: Vec::new(),
        })
    }

    /// Adds the DER certificates of an authority and of a registration that are not stored yet.
    pub(crate) fn with(mut self, trusted: &[&[u8]], offered: &[&[u8]]) -> KnownCas {
        self.trusted.extend(parsed(trusted));
        self.offered.extend(parsed(offered));
        self
    }

    /// Adds the keys that have the name of a source's issuer and chain to one of its anchors. Returns whether
    /// there was a new one.
    pub(crate) fn add_other_keys(
        &self,
        reader: &dyn Reader,
        source: &mut CrlSource,
        KeySearch { named, above }: &mut KeySearch,
    ) -> Result<bool, ReadError> {
        let name = x509::name_id(&source.issuer_name);
        let mut is_changed = false;
        let mut own = self.named(reader, named, [name, Fingerprint::of(&source.issuer_name)])?;
        if own.iter().all(|ca| ca.der() != source.config.issuer) {
            own.extend(parsed([&source.config.issuer]));
        }
        let mut others: Vec<_> =
            own.extract_if(.., |ca| *ca.outline().public_key != *source.issuer_key).collect();
        others.retain(|ca| source.keys().all(|key| *key != *ca.outline().public_key));
        if others.is_empty() {
            return Ok(false);
        }
        // Devices supply intermediates too. An unverified one must not gain the power to revoke.
        let mut anchors =
            self.ascend(reader, named, own, |ca| self.trusted.contains(ca) || self.followed.contains(ca))?;
        anchors.retain(|ca| {
            self.trusted.contains(ca) || (self.followed.contains(ca) && ca.outline().subject != name)
        });
        if anchors.is_empty() {
            return Ok(false);
        }
        for other in others {
            if !above.contains_key(other.der()) {
                above.insert(
                    other.der().to_vec(),
                    self.ascend(reader, named, vec![Rc::clone(&other)], |_| true)?,
                );
            }
            if above[other.der()].iter().any(|ca| anchors.iter().any(|anchor| anchor.has_subject_of(ca))) {
                is_changed |=
                    source.coverage_mut().other_keys.insert(other.outline().public_key.to_vec().into());
            }
        }
        Ok(is_changed)
    }

    /// Whether verified signatures lead from a DER certificate to an authority.
    pub(crate) fn is_anchored(&self, reader: &dyn Reader, der: &[u8]) -> Result<bool, ReadError> {
        let above = self.ascend(reader, &mut ByName::new(), parsed([der]), |_| false)?;
        Ok(above.iter().any(|ca| self.trusted.contains(ca)))
    }

    /// Appends all issuers. An unverifiable signature counts only for the certificates that `accepts_doubt`
    /// selects.
    fn ascend(
        &self,
        reader: &dyn Reader,
        named: &mut ByName,
        mut found: Certificates,
        accepts_doubt: impl Fn(&Rc<PathCertificate>) -> bool,
    ) -> Result<Certificates, ReadError> {
        let mut next = 0;
        while let Some(certificate) = found.get(next).cloned() {
            next += 1;
            if !x509::parse(certificate.der()).is_ok_and(|parsed| parsed.is_ca) {
                continue;
            }
            for issuer in self.named(reader, named, certificate.outline().issuer_hashes())? {
                let is_issuer = || match certificate.check_signature(&issuer.outline().public_key) {
                    SignatureCheck::Valid => true,
                    SignatureCheck::Unverifiable => accepts_doubt(&certificate),
                    SignatureCheck::Invalid => false,
                };
                if !found.contains(&issuer) && is_issuer() {
                    found.push(issuer);
                }
            }
        }
        Ok(found)
    }

    fn named(
        &self,
        reader: &dyn Reader,
        known: &mut ByName,
        hashes: [Fingerprint; 2],
    ) -> Result<Certificates, ReadError> {
        if let Some(found) = known.get(&hashes) {
            return Ok(found.clone());
        }
        let mut found = parsed(intermediates::registered_with_subject(reader, &self.tenant, hashes)?);
        found.extend(parsed(crls::announced(reader, &self.tenant, Some(&hashes[0]))?));
        let given = self.trusted.iter().chain(&self.followed).chain(&self.offered);
        found.extend(given.filter(|ca| ca.outline().subject == hashes[0]).cloned());
        known.insert(hashes, found.clone());
        Ok(found)
    }
}

fn parsed(all: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Certificates {
    all.into_iter().filter_map(|der| PathCertificate::new(der.as_ref())).map(Rc::new).collect()
}
