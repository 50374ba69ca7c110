//! The authorities and revoked serial numbers of one tenant.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;

use super::walk::{AuthorityNode, CertificatePathSearch, IssuerMatching};
use super::{CertificateChain, IssuerHold, LockoutCause, PathCertificate, RevokedSerial};
use crate::ids::{Fingerprint, Revision, Serial};
use crate::names::{AuthorityName, CrlSourceName, TenantName};
use crate::records::AuthorityView;
use crate::state::State;
use crate::x509::name_id;

/// A denial of a certificate by an authority or a revoked serial number on its path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathDenial {
    /// An authority on the path is suspended, revoked or deleted.
    Authority {
        /// The tenant of the certificate and the authority.
        tenant: TenantName,
        /// The authority.
        name: AuthorityName,
        /// The authority's state.
        state: State,
    },
    /// The certificate's own serial number is revoked.
    Serial(RevokedSerial),
    /// The serial number of a CA certificate on the path is revoked.
    IssuerSerial(RevokedSerial),
    /// A revocation list suspends a certificate on the path.
    Hold {
        /// The tenant of the certificate and the source.
        tenant: TenantName,
        /// The source of the list.
        source: CrlSourceName,
        /// `None` if the list has a CA certificate on hold.
        lockout: Option<LockoutCause>,
    },
    /// The chain has no leaf, and an authority or serial number
    /// that may be on the path is denied.
    Undecided,
}

impl PathDenial {
    /// The effective state of the certificate.
    pub fn state(&self) -> State {
        match self {
            PathDenial::Authority { state, .. } => *state,
            PathDenial::Serial(_) | PathDenial::IssuerSerial(_) => State::Revoked,
            PathDenial::Hold { .. } | PathDenial::Undecided => State::Suspended,
        }
    }

    /// Whether persistent sessions end too.
    pub fn ends_sessions(&self) -> bool {
        match self {
            PathDenial::Serial(revoked) => State::Revoked.ends_sessions(Some(revoked.reason)),
            other => other.state().ends_sessions(None),
        }
    }
}

impl fmt::Display for PathDenial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PathDenial::Authority { tenant, name, .. } => write!(f, "authority {tenant}/{name}"),
            PathDenial::Serial(revoked) | PathDenial::IssuerSerial(revoked) => revoked.fmt(f),
            PathDenial::Hold { tenant, source, .. } => write!(f, "revocation list {tenant}/{source}"),
            PathDenial::Undecided => f.write_str("an authority that may be on its path"),
        }
    }
}

/// A tenant's authorities and revoked serial numbers. Deleted authorities stay, because certificates that
/// were registered below them stay denied.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AuthorityHierarchy {
    /// Sorted by name.
    nodes: Vec<Arc<AuthorityNode>>,
    /// Keyed by the issuer's name id and the serial number.
    serials: OrdMap<(Fingerprint, Serial), SerialsByIssuer>,
    /// Keyed by source and issuer key. Contains no empty hold.
    holds: OrdMap<(CrlSourceName, Vec<u8>), Arc<IssuerHold>>,
    /// The [known intermediates](super::KnownIntermediate), keyed by subject and then by fingerprint.
    intermediates: OrdMap<Fingerprint, OrdMap<Fingerprint, Arc<PathCertificate>>>,
    /// Whether issuers must match exactly. Replicas set this while those of earlier releases apply the same log.
    pub is_format_3: bool,
}

/// Keyed by the issuer's key and DER name.
type SerialsByIssuer = OrdMap<(Vec<u8>, Vec<u8>), RevokedSerial>;

impl AuthorityHierarchy {
    /// Adds or replaces an authority.
    pub fn set_authority(&mut self, authority: AuthorityView) {
        let position = self.position(&authority.name);
        let node = Arc::new(AuthorityNode::new(authority));
        match position {
            Ok(position) => self.nodes[position] = node,
            Err(position) => self.nodes.insert(position, node),
        }
    }

    /// Adds a revoked serial number.
    pub fn revoke_serial(&mut self, revoked: RevokedSerial) {
        let key = (name_id(&revoked.issuer), revoked.serial.clone());
        self.serials
            .entry(key)
            .or_default()
            .insert((revoked.issuer_key.clone(), revoked.issuer.clone()), revoked);
    }

    /// Adds an intermediate (DER), unless it is malformed.
    pub fn add_intermediate(&mut self, der: &[u8]) {
        if let Some(certificate) = PathCertificate::new(der) {
            let named = self.intermediates.entry(certificate.outline.subject).or_default();
            named.insert(Fingerprint::of(der), Arc::new(certificate));
        }
    }

    /// Adds or replaces a hold, or removes it if it is empty.
    pub fn set_hold(&mut self, hold: &IssuerHold) {
        let key = (hold.source.clone(), hold.issuer_key.clone());
        match hold.is_empty() {
            true => self.holds.remove(&key),
            false => self.holds.insert(key, Arc::new(hold.clone())),
        };
    }

    pub(crate) fn denied_authorities(&self) -> impl Iterator<Item = &AuthorityView> {
        self.nodes.iter().map(|node| &node.authority).filter(|authority| authority.state.is_denied())
    }

    pub(crate) fn revoked_serials(&self) -> impl Iterator<Item = &RevokedSerial> {
        self.serials.values().flat_map(OrdMap::values)
    }

    pub(crate) fn issuer_holds(&self) -> impl Iterator<Item = &IssuerHold> {
        self.holds.values().map(Arc::as_ref)
    }

    /// The DER of the known intermediates.
    pub fn intermediates(&self) -> impl Iterator<Item = &[u8]> {
        self.intermediates.values().flat_map(OrdMap::values).map(|certificate| certificate.der())
    }

    /// The authorities that are not deleted, by name.
    pub fn authorities(&self) -> impl Iterator<Item = &AuthorityView> {
        self.nodes.iter().map(|node| &node.authority).filter(|authority| authority.state != State::Deleted)
    }

    /// Looks up an authority, even if it is deleted.
    pub fn authority(&self, name: &AuthorityName) -> Option<&AuthorityView> {
        self.node(name).map(|node| &node.authority)
    }

    /// The most severe denial on a certificate's path. `issuer` is the nearest authority. A certificate
    /// issued here has no chain, and its path ends there unless that authority is subordinate.
    pub fn denial(
        &self,
        tenant: &TenantName,
        issuer: Option<&AuthorityName>,
        chain: Option<&CertificateChain>,
    ) -> Option<PathDenial> {
        let is_issued_here = chain.is_none();
        let empty = CertificateChain::default();
        if is_issued_here {
            let own = self.authority(issuer?);
            let state = own.map_or(State::Deleted, |own| own.state);
            if state >= State::Revoked || own.is_some_and(|own| own.issuers.is_none()) {
                return authority_denial(tenant, issuer?, state);
            }
        }
        let chain = chain.unwrap_or(&empty);
        let is_undecided = || match chain {
            _ if is_issued_here => false,
            CertificateChain { leaf: None, registered, .. } => self.has_unlisted_denial(*registered),
            _ => false,
        };
        self.denial_on_path(tenant, issuer, chain, &Some)
            .or_else(|| is_undecided().then_some(PathDenial::Undecided))
    }

    /// The most severe denial on the known part of a path. `effect` can weaken or drop each denial.
    pub(crate) fn denial_on_path(
        &self,
        tenant: &TenantName,
        issuer: Option<&AuthorityName>,
        chain: &CertificateChain,
        effect: &impl Fn(PathDenial) -> Option<PathDenial>,
    ) -> Option<PathDenial> {
        let denied = |name: &AuthorityName, state| authority_denial(tenant, name, state);
        let linked = || issuer.into_iter().chain(&chain.authorities);
        if let Some(missing) = linked().find(|name| self.node(name).is_none()) {
            return denied(missing, State::Deleted);
        }
        let worst = |matching| {
            let walk = self.walk(issuer, chain, matching);
            let in_force = walk.authorities.iter().filter(|node| {
                let AuthorityView { name, state, changed, .. } = &node.authority;
                let was_below = || linked().any(|linked| linked == name) || *changed > Some(chain.registered);
                *state != State::Deleted || (was_below() && !self.is_trusted_again(node))
            });
            let authorities = in_force.filter_map(|node| denied(&node.authority.name, node.authority.state));
            let serials =
                walk.certificates.iter().filter_map(|on_path| self.serial_denial(chain, on_path, matching));
            let holds = self.holds.values().filter_map(|hold| {
                walk.certificates.iter().find_map(|on_path| hold.denial(on_path, matching))
            });
            // The first of the most severe denials.
            authorities
                .chain(serials)
                .chain(holds)
                .filter_map(effect)
                .min_by_key(|denial| std::cmp::Reverse(denial.state()))
        };
        // Signatures are verified only if a denial is found by name.
        worst(IssuerMatching::Name).and_then(|_| worst(self.matching()))
    }

    /// The authorities on the path of a certificate that are not deleted, starting with `issuer`.
    pub fn path<'a>(
        &'a self,
        issuer: Option<&AuthorityName>,
        chain: &'a CertificateChain,
    ) -> Vec<&'a AuthorityView> {
        let found = self.walk(issuer, chain, self.matching()).authorities.into_iter();
        found.map(|node| &node.authority).filter(|authority| authority.state != State::Deleted).collect()
    }

    /// Whether a certificate on the path has this issuer and serial number.
    pub(crate) fn has_on_path(
        &self,
        issuer: Option<&AuthorityName>,
        chain: &CertificateChain,
        serial: &RevokedSerial,
    ) -> bool {
        let name = name_id(&serial.issuer);
        [IssuerMatching::Name, self.matching()].into_iter().all(|matching| {
            self.walk(issuer, chain, matching).certificates.iter().any(|certificate| {
                let outline = &certificate.outline;
                (outline.issuer, outline.serial.as_ref()) == (name, Some(&serial.serial))
                    && has_issuer_key(certificate, serial, matching)
            })
        })
    }

    fn walk<'a>(
        &'a self,
        issuer: Option<&AuthorityName>,
        chain: &'a CertificateChain,
        matching: IssuerMatching,
    ) -> CertificatePathSearch<'a, 'a> {
        let named =
            |subject| self.nodes.iter().map(Arc::as_ref).filter(move |node| node.subject() == Some(&subject));
        let mut walk = CertificatePathSearch::from_leaf(chain.leaf.as_deref());
        let linked = issuer.into_iter().chain(&chain.authorities).filter_map(|name| self.node(name));
        linked.for_each(|node| walk.add_authority(node));
        chain.intermediates.iter().for_each(|certificate| walk.add_intermediate(certificate));
        // Other certificates for a key that is known to be on the path need no verification.
        for position in usize::from(chain.leaf.is_some())..walk.certificates.len() {
            let known = walk.certificates[position];
            let renewed = named(known.outline.subject).filter(|node| self.is_same_ca(node, known));
            renewed.for_each(|node| walk.add_authority(node));
        }
        let candidates = |certificate: &PathCertificate| named(certificate.outline.issuer);
        walk = walk.ascend(0, candidates, &mut Vec::new(), matching);
        let mut missing = MissingIntermediates::new(self, chain, matching);
        while let Some(intermediate) = missing.next_for(&walk.certificates) {
            let position = walk.certificates.len();
            walk.add_intermediate(intermediate);
            walk = walk.ascend(position, candidates, &mut Vec::new(), matching);
        }
        walk
    }

    fn matching(&self) -> IssuerMatching {
        if self.is_format_3 { IssuerMatching::Exact } else { IssuerMatching::Possible }
    }

    fn is_same_ca(&self, node: &AuthorityNode, other: &PathCertificate) -> bool {
        let is_exact = |own: &PathCertificate| own.outline.exact_subject == other.outline.exact_subject;
        node.has_subject_of(other) && (!self.is_format_3 || node.certificate.iter().all(is_exact))
    }

    fn serial_denial(
        &self,
        chain: &CertificateChain,
        certificate: &PathCertificate,
        matching: IssuerMatching,
    ) -> Option<PathDenial> {
        if self.serials.is_empty() {
            return None;
        }
        let key = (certificate.outline.issuer, certificate.outline.serial.clone()?);
        let revoked = self
            .serials
            .get(&key)?
            .values()
            .find(|revoked| has_issuer_key(certificate, revoked, matching))?;
        let is_leaf = chain.leaf.as_deref() == Some(certificate);
        Some(if is_leaf {
            PathDenial::Serial(revoked.clone())
        } else {
            PathDenial::IssuerSerial(revoked.clone())
        })
    }

    /// Whether a deleted authority has been replaced by an existing one with the same name and key.
    ///
    /// In releases that did not record revisions, trusting an authority again unlinked the deleted authority
    /// from its certificates. A link that remains from such a release therefore stays in effect until one of
    /// the two authorities changes.
    fn is_trusted_again(&self, deleted: &AuthorityNode) -> bool {
        let mut present = self.nodes.iter().filter(|node| {
            node.authority.state != State::Deleted
                && deleted.authority.changed.or(node.authority.changed).is_some()
        });
        deleted.certificate.as_ref().is_some_and(|deleted| present.any(|node| self.is_same_ca(node, deleted)))
    }

    /// Whether there is a denial whose certificates are not listed in the denied set: any revoked serial
    /// number or hold, or an external authority that was denied after this revision.
    fn has_unlisted_denial(&self, after: Revision) -> bool {
        let mut authorities = self.nodes.iter().map(|node| &node.authority);
        !self.serials.is_empty()
            || !self.holds.is_empty()
            || authorities.any(|one| !one.signs && one.state.is_denied() && one.changed > Some(after))
    }

    fn node(&self, name: &AuthorityName) -> Option<&AuthorityNode> {
        self.position(name).ok().map(|position| self.nodes[position].as_ref())
    }

    fn position(&self, name: &AuthorityName) -> Result<usize, usize> {
        self.nodes.binary_search_by(|node| node.authority.name.cmp(name))
    }
}

/// Finds the known intermediates that extend a path. A chain's own certificate for the same CA takes precedence.
struct MissingIntermediates<'a> {
    hierarchy: &'a AuthorityHierarchy,
    chain: &'a CertificateChain,
    matching: IssuerMatching,
    /// The position on the path of the certificate whose issuers are sought.
    position: usize,
    /// By subject, the intermediates that may still be missing.
    remaining: BTreeMap<Fingerprint, Vec<&'a PathCertificate>>,
    /// How many of the remaining intermediates are known not to have issued that certificate.
    rejected: usize,
    /// The DER of the first `indexed` certificates on the path.
    on_path: BTreeSet<&'a [u8]>,
    indexed: usize,
}

impl<'a> MissingIntermediates<'a> {
    fn new(hierarchy: &'a AuthorityHierarchy, chain: &'a CertificateChain, matching: IssuerMatching) -> Self {
        MissingIntermediates {
            hierarchy,
            chain,
            matching,
            position: 0,
            remaining: BTreeMap::new(),
            rejected: 0,
            on_path: BTreeSet::new(),
            indexed: 0,
        }
    }

    /// `path` may only grow between calls, because each continues where the previous one stopped.
    fn next_for(&mut self, path: &[&'a PathCertificate]) -> Option<&'a PathCertificate> {
        while let Some(certificate) = path.get(self.position) {
            let name = certificate.outline.issuer;
            if let Some(named) = self.hierarchy.intermediates.get(&name) {
                self.on_path.extend(path[self.indexed..].iter().map(|on_path| on_path.der()));
                self.indexed = path.len();
                let remaining = self.remaining.entry(name).or_insert_with(|| {
                    let is_own = |known| self.chain.intermediates.iter().any(|own| own.has_subject_of(known));
                    named.values().map(Arc::as_ref).filter(|known| !is_own(known)).collect()
                });
                while let Some(known) = remaining.get(self.rejected) {
                    if self.on_path.contains(known.der()) {
                        remaining.remove(self.rejected);
                    } else if self.matching.is_issued_by(certificate, known) {
                        return Some(remaining.remove(self.rejected));
                    } else {
                        self.rejected += 1;
                    }
                }
            }
            self.position += 1;
            self.rejected = 0;
        }
        None
    }
}

fn authority_denial(tenant: &TenantName, name: &AuthorityName, state: State) -> Option<PathDenial> {
    state.is_denied().then(|| PathDenial::Authority { tenant: tenant.clone(), name: name.clone(), state })
}

fn has_issuer_key(certificate: &PathCertificate, revoked: &RevokedSerial, matching: IssuerMatching) -> bool {
    matching.accepts_name(certificate, &Fingerprint::of(&revoked.issuer))
        && (revoked.issuer_key.is_empty() || matching.accepts(certificate, &revoked.issuer_key))
}
