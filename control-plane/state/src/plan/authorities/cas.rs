//! Relates the keys of a CA. A CA is a name below one trust anchor, and may have several keys.
//!
//! Candidates are found by name, and signatures are then checked from the anchors downwards. A certificate that merely
//! has the name of a CA therefore costs one check for each anchored key, and not one for each of its namesakes.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use revoq_credentials::x509::{CertificateSummary, SignatureCheck};
use revoq_credentials::{Fingerprint, TenantName, x509};
use revoq_rows::{ReadError, Reader};

use super::intermediates;
use crate::revocation::crl::CrlSource;
use crate::revocation::query::crls;
use crate::signature_cache::SignatureCache;

/// Certificates by their fingerprints.
type Certificates = BTreeMap<Fingerprint, Rc<Ca>>;
/// See [`CertificateSummary::issuer_hashes`].
type Name = [Fingerprint; 2];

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
            offered: Certificates::new(),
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
        search: &mut KeySearch,
    ) -> Result<bool, ReadError> {
        let Some(Namesakes { own, others }) = self.namesakes(reader, search, source)? else {
            return Ok(false);
        };
        let name = x509::name_id(&source.issuer_name);
        let is_anchor = |ca: &&Rc<Ca>| {
            self.trusted.contains_key(&ca.id)
                || (self.followed.contains_key(&ca.id) && ca.outline.subject != name)
        };
        let above = self.ascend(reader, search, own)?;
        let anchors = BTreeSet::from_iter(above.values().filter(is_anchor).map(|ca| ca.subject_and_key()));
        if anchors.is_empty() {
            return Ok(false);
        }
        let below = self.paths_by_name(reader, search, others.clone())?.below(
            |ca| anchors.contains(&ca.subject_and_key()),
            |ca, issuer| search.check(ca, issuer) != SignatureCheck::Invalid,
        );
        let mut is_changed = false;
        for other in others.iter().filter(|other| below.contains(&other.id)) {
            is_changed |= source.coverage_mut().other_keys.insert(other.outline.public_key.to_vec().into());
        }
        Ok(is_changed)
    }

    /// The subjects of all certificates that [`KnownCas::add_other_keys`] may examine. Checks no signature.
    pub(super) fn examined_subjects(
        &self,
        reader: &dyn Reader,
        sources: &[CrlSource],
        search: &mut KeySearch,
    ) -> Result<BTreeSet<Fingerprint>, ReadError> {
        let mut start = Vec::new();
        for source in sources {
            if let Some(Namesakes { own, others }) = self.namesakes(reader, search, source)? {
                start.extend(own.into_iter().chain(others));
            }
        }
        let paths = self.paths_by_name(reader, search, start)?;
        Ok(paths.certificates.values().map(|ca| ca.outline.subject).collect())
    }

    /// Whether verified signatures lead from a DER certificate to an authority.
    pub(crate) fn is_anchored(
        &self,
        reader: &dyn Reader,
        der: &[u8],
        checked: &SignatureCache,
    ) -> Result<bool, ReadError> {
        let mut search = KeySearch::with_cache(checked);
        let below = self.paths_by_name(reader, &mut search, Vec::from_iter(Ca::new(der)))?.below(
            |ca| self.trusted.contains_key(&ca.id),
            |ca, issuer| search.check(ca, issuer) == SignatureCheck::Valid,
        );
        Ok(below.contains(&Fingerprint::of(der)))
    }

    /// Returns `None` if the source already has every key with the name of its issuer.
    fn namesakes(
        &self,
        reader: &dyn Reader,
        search: &mut KeySearch,
        source: &CrlSource,
    ) -> Result<Option<Namesakes>, ReadError> {
        let name = [x509::name_id(&source.issuer_name), Fingerprint::of(&source.issuer_name)];
        let mut own = self.named(reader, search, name)?;
        if own.iter().all(|ca| ca.der != source.config.issuer) {
            own.extend(Ca::new(&source.config.issuer));
        }
        let mut others =
            Vec::from_iter(own.extract_if(.., |ca| *ca.outline.public_key != *source.issuer_key));
        let keys = BTreeSet::from_iter(source.keys());
        others.retain(|ca| !keys.contains(&*ca.outline.public_key));
        Ok((!others.is_empty()).then_some(Namesakes { own, others }))
    }

    /// Returns the certificates with all of their issuers.
    fn ascend(
        &self,
        reader: &dyn Reader,
        search: &mut KeySearch,
        mut pending: Vec<Rc<Ca>>,
    ) -> Result<Certificates, ReadError> {
        let mut found = Certificates::from_iter(pending.iter().map(|ca| (ca.id, Rc::clone(ca))));
        while let Some(ca) = pending.pop() {
            if !ca.is_ca() {
                continue;
            }
            // Devices supply intermediates too. An unverified one must not gain the power to revoke.
            let accepts_doubt = self.trusted.contains_key(&ca.id) || self.followed.contains_key(&ca.id);
            for issuer in self.named(reader, search, ca.outline.issuer_hashes())? {
                let is_issuer = || match search.check(&ca, &issuer) {
                    SignatureCheck::Valid => true,
                    SignatureCheck::Unverifiable => accepts_doubt,
                    SignatureCheck::Invalid => false,
                };
                if !found.contains_key(&issuer.id) && is_issuer() {
                    found.insert(issuer.id, Rc::clone(&issuer));
                    pending.push(issuer);
                }
            }
        }
        Ok(found)
    }

    fn paths_by_name(
        &self,
        reader: &dyn Reader,
        search: &mut KeySearch,
        mut pending: Vec<Rc<Ca>>,
    ) -> Result<PathsByName, ReadError> {
        let mut paths = PathsByName::default();
        while let Some(ca) = pending.pop() {
            if paths.certificates.insert(ca.id, Rc::clone(&ca)).is_some() || !ca.is_ca() {
                continue;
            }
            let name = ca.outline.issuer_hashes();
            if !paths.issued.contains_key(&name) {
                for issuer in self.named(reader, search, name)? {
                    paths.names.entry(issuer.id).or_default().push(name);
                    pending.push(issuer);
                }
            }
            paths.issued.entry(name).or_default().push(ca);
        }
        Ok(paths)
    }

    fn named(
        &self,
        reader: &dyn Reader,
        search: &mut KeySearch,
        name: Name,
    ) -> Result<Vec<Rc<Ca>>, ReadError> {
        if let Some(found) = search.named.get(&name) {
            return Ok(found.clone());
        }
        let mut found = parsed(intermediates::registered_with_subject(reader, &self.tenant, name)?);
        found.extend(parsed(crls::announced(reader, &self.tenant, Some(&name[0]))?));
        let given = self.trusted.values().chain(self.followed.values()).chain(self.offered.values());
        found.extend(given.filter(|ca| ca.outline.subject == name[0]).map(|ca| (ca.id, Rc::clone(ca))));
        Ok(search.named.entry(name).or_insert(found.into_values().collect()).clone())
    }
}

/// The results of [`KnownCas::add_other_keys`] for earlier sources. They are valid while no CA certificate is stored.
#[derive(Default)]
pub(crate) struct KeySearch {
    named: BTreeMap<Name, Vec<Rc<Ca>>>,
    checked: SignatureCache,
    /// Always `None` in `apply`.
    checks_max: Option<usize>,
}

impl KeySearch {
    /// A search that repeats no check of the other searches with this cache.
    pub(crate) fn with_cache(checked: &SignatureCache) -> KeySearch {
        KeySearch { checked: Rc::clone(checked), ..KeySearch::default() }
    }

    /// A search that gives up beyond a number of signature checks.
    pub(super) fn with_limit(checks_max: usize) -> KeySearch {
        KeySearch { checks_max: Some(checks_max), ..KeySearch::default() }
    }

    /// Whether the search has exceeded its limit, so that its results are incomplete.
    pub(super) fn is_exhausted(&self) -> bool {
        self.checks_max.is_some_and(|most| self.checked.borrow().len() > most)
    }

    fn check(&self, ca: &Ca, issuer: &Ca) -> SignatureCheck {
        if self.is_exhausted() {
            return SignatureCheck::Invalid;
        }
        let check = || x509::check_signature(&ca.der, &issuer.outline.public_key);
        *self.checked.borrow_mut().entry([ca.id, issuer.key]).or_insert_with(check)
    }
}

/// The certificates with the name of a source's issuer.
struct Namesakes {
    /// Those with the key that signs its lists.
    own: Vec<Rc<Ca>>,
    /// Those with a key that it does not cover.
    others: Vec<Rc<Ca>>,
}

/// Some certificates, and all that may be above them according to their names.
#[derive(Default)]
struct PathsByName {
    certificates: Certificates,
    /// The CA certificates that have each issuer name.
    issued: BTreeMap<Name, Vec<Rc<Ca>>>,
    /// The issuer names that match the subject of each certificate.
    names: BTreeMap<Fingerprint, Vec<Name>>,
}

impl PathsByName {
    /// The fingerprints of the anchors, and of the certificates below them.
    fn below(
        mut self,
        is_anchor: impl Fn(&Ca) -> bool,
        mut is_signed_by: impl FnMut(&Ca, &Ca) -> bool,
    ) -> BTreeSet<Fingerprint> {
        let mut pending = Vec::from_iter(self.certificates.into_values().filter(|ca| is_anchor(ca)));
        let mut found = BTreeSet::from_iter(pending.iter().map(|ca| ca.id));
        let mut tried = BTreeSet::new();
        while let Some(issuer) = pending.pop() {
            for name in self.names.remove(&issuer.id).unwrap_or_default() {
                if !tried.insert((name, issuer.key)) {
                    continue;
                }
                for ca in &self.issued[&name] {
                    if !found.contains(&ca.id) && is_signed_by(ca, &issuer) {
                        found.insert(ca.id);
                        pending.push(Rc::clone(ca));
                    }
                }
            }
        }
        found
    }
}

/// A certificate that may belong to a CA.
struct Ca {
    der: Vec<u8>,
    outline: CertificateSummary,
    /// The SHA-256 of `der`.
    id: Fingerprint,
    /// The SHA-256 of the public key.
    key: Fingerprint,
    is_ca: OnceCell<bool>,
}

impl Ca {
    fn new(der: &[u8]) -> Option<Rc<Ca>> {
        let outline = CertificateSummary::of(der)?;
        let key = Fingerprint::of(&outline.public_key);
        Some(Rc::new(Ca {
            der: der.to_vec(),
            outline,
            id: Fingerprint::of(der),
            key,
            is_ca: OnceCell::new(),
        }))
    }

    fn is_ca(&self) -> bool {
        *self.is_ca.get_or_init(|| x509::parse(&self.der).is_ok_and(|parsed| parsed.is_ca))
    }

    fn subject_and_key(&self) -> [Fingerprint; 2] {
        [self.outline.subject, self.key]
    }
}

fn parsed(all: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Certificates {
    all.into_iter().filter_map(|der| Ca::new(der.as_ref())).map(|ca| (ca.id, ca)).collect()
}
