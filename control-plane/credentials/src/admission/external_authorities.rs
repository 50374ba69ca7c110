//! Selects the external authority that registers a certificate on first use.

use crate::authority_path::{AuthorityIndex, PathCertificate};
use crate::first_use::NotTaken;
use crate::ids::Millis;
use crate::limits::COMPANIONS_MAX;
use crate::records::AuthorityView;
use crate::x509::{self, ParsedCertificate, SUPPORTED_KEYS, SignatureCheck};

/// An unregistered certificate and the chain that its client presented.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnregisteredCertificate {
    /// The leaf certificate, in DER.
    pub leaf: Vec<u8>,
    /// The intermediates that the client sent. With more than [`COMPANIONS_MAX`], the chain is rejected.
    pub intermediates: Vec<Vec<u8>>,
}

impl UnregisteredCertificate {
    /// Splits a presented chain, leaf first. Returns `None` if it is empty. Only as much of an overlong chain
    /// is kept as it takes to reject it.
    pub fn from_chain(chain: impl IntoIterator<Item = Vec<u8>>) -> Option<UnregisteredCertificate> {
        let mut chain = chain.into_iter();
        Some(UnregisteredCertificate {
            leaf: chain.next()?,
            intermediates: chain.take(COMPANIONS_MAX + 1).collect(),
        })
    }

    /// The intermediates that are well-formed.
    pub fn read_intermediates(&self) -> Vec<PathCertificate> {
        self.intermediates.iter().filter_map(|der| PathCertificate::new(der)).collect()
    }
}

/// The external authorities of all tenants, by their subjects.
#[derive(Debug, Default)]
pub struct ExternalAuthorities(AuthorityIndex);

impl ExternalAuthorities {
    /// Indexes the external authorities among `authorities`.
    pub fn from_authorities(authorities: impl Iterator<Item = AuthorityView>) -> ExternalAuthorities {
        ExternalAuthorities(AuthorityIndex::new(authorities.filter(|authority| !authority.signs)))
    }

    /// Whether this index holds exactly the external authorities among `authorities`.
    pub fn is_current_for<'a>(&self, authorities: impl Iterator<Item = &'a AuthorityView>) -> bool {
        authorities.filter(|authority| !authority.signs).eq(self.all())
    }

    /// Whether any authority registers certificates on first use.
    pub fn has_first_use_rule(&self) -> bool {
        self.all().any(|authority| authority.first_use.is_some())
    }

    fn all(&self) -> impl Iterator<Item = &AuthorityView> {
        self.0.nodes().iter().map(|node| &node.authority)
    }

    /// The authority that registers a certificate: the nearest one above it, if it has a first-use rule.
    ///
    /// # Errors
    /// The reason why no authority registers the certificate.
    pub fn registering_authority(
        &self,
        unregistered: &UnregisteredCertificate,
        now: Millis,
    ) -> Result<&AuthorityView, NotTaken> {
        self.verify(unregistered, &unregistered.read_intermediates(), now).map(|(authority, _)| authority)
    }

    /// Returns the registering authority and the leaf. The leaf and the `offered` intermediates remember their
    /// verified signatures.
    pub fn verify(
        &self,
        unregistered: &UnregisteredCertificate,
        offered: &[PathCertificate],
        now: Millis,
    ) -> Result<(&AuthorityView, PathCertificate), NotTaken> {
        if unregistered.intermediates.len() > COMPANIONS_MAX {
            // Any of them could link the leaf to a denied authority.
            return Err(NotTaken::ChainTooLong(COMPANIONS_MAX));
        }
        let parsed = x509::parse(&unregistered.leaf)?;
        let leaf = PathCertificate::new(&unregistered.leaf).ok_or(NotTaken::NotRegistered)?;
        let direct = self.validate_direct_path(&leaf, now);
        let above = self.0.above(&leaf, offered, None).authorities;
        let above: Vec<_> = above.into_iter().map(|node| &node.authority).collect();
        let nearest = *above.first().ok_or_else(|| self.missing_link(&leaf, offered))?;
        if nearest.first_use.is_none() {
            let with_rule = above.iter().find(|one| one.tenant == nearest.tenant && one.first_use.is_some());
            return Err(with_rule
                .map_or(NotTaken::NotRegistered, |one| NotTaken::Overridden(path(nearest), path(one))));
        }
        if let Some(other) = above.iter().find(|other| other.tenant != nearest.tenant) {
            return Err(NotTaken::SeveralTenants(path(nearest), path(other)));
        }
        if let Some(denied) = above.iter().find(|authority| authority.state.is_denied()) {
            return Err(NotTaken::Denied(denied.tenant.clone(), path(denied), denied.state));
        }
        if nearest.not_after < now {
            return Err(NotTaken::AuthorityExpired(path(nearest), nearest.not_after));
        }
        check(&parsed, now)?;
        if direct == Some(nearest.der.as_slice()) {
            return Ok((nearest, leaf));
        }
        let is_direct_only = nearest.first_use.iter().any(|rule| rule.options().direct_only);
        if is_direct_only && !x509::is_signed_by(&unregistered.leaf, &nearest.der) {
            let problem = "the authority registers only certificates that it signed itself";
            return Err(NotTaken::Path(path(nearest), problem.to_owned()));
        }
        x509::verify_path(&unregistered.leaf, &unregistered.intermediates, &nearest.der, now)
            .map_err(|problem| NotTaken::Path(path(nearest), problem))?;
        Ok((nearest, leaf))
    }

    /// Explains why no authority is above a leaf. The search for one has already checked these signatures.
    fn missing_link(&self, leaf: &PathCertificate, offered: &[PathCertificate]) -> NotTaken {
        let mut top = leaf;
        let mut unused = Vec::from_iter(offered);
        loop {
            let name = &top.outline().issuer;
            let trusted = self.0.latest_named(name).and_then(|node| node.certificate.as_ref());
            let sent =
                unused.iter().position(|one| one.outline().subject == *name).map(|at| unused.remove(at));
            let Some(issuer) = trusted.or(sent.filter(|_| !top.outline().is_self_issued())) else {
                return unknown_issuer(top, top == leaf);
            };
            let noun =
                || if top == leaf { "it".to_owned() } else { format!("the CA certificate {}", subject(top)) };
            match top.check_signature(&issuer.outline().public_key) {
                SignatureCheck::Valid if trusted.is_none() => top = issuer,
                SignatureCheck::Valid => return NotTaken::NotRegistered,
                SignatureCheck::Unverifiable => {
                    let noun = noun();
                    let problem = x509::unsupported_signature(top.der(), issuer.der());
                    return NotTaken::Unlinked(format!(
                        "{noun} {problem}. To accept it anyway, use `revoqctl certificate register`"
                    ));
                }
                SignatureCheck::Invalid => {
                    let noun = noun();
                    let issuer = subject(issuer);
                    return NotTaken::Unlinked(format!(
                        "{noun} names the issuer {issuer}, but was signed with another key. If that CA has several \
                         keys, trust the right certificate with `revoqctl authority trust`"
                    ));
                }
            }
        }
    }

    /// Returns the DER of an authority that forms a valid path with the leaf alone. Trying this common case first
    /// saves verifying the signature twice: to find the issuer, and to validate the path.
    fn validate_direct_path(&self, leaf: &PathCertificate, now: Millis) -> Option<&[u8]> {
        let issuer = self.0.latest_named(&leaf.outline().issuer)?.certificate.as_ref()?;
        x509::is_direct_path(leaf.der(), issuer.der(), now).then_some(())?;
        leaf.record_signer(issuer);
        Some(issuer.der())
    }

    /// The intermediates that may be registered with the leaf. An unverifiable signature counts for denial, and
    /// later registrations reuse intermediates, so a client could otherwise tie other devices to its own fate.
    pub fn verifiable_intermediates(
        &self,
        leaf: &PathCertificate,
        offered: &[PathCertificate],
    ) -> Vec<Vec<u8>> {
        let common: Vec<_> =
            offered.iter().filter(|one| x509::has_common_signature(one.der())).cloned().collect();
        self.0.above(leaf, &common, None).intermediates.iter().map(|one| one.der().to_vec()).collect()
    }
}

/// The cause for a chain that ends with `top`, whose issuer is neither trusted nor sent.
fn unknown_issuer(top: &PathCertificate, is_leaf: bool) -> NotTaken {
    const TRUST: &str = "`revoqctl authority trust NAME --certificate FILE --registration MODE`";
    let issuer = x509::quoted(&x509::parse(top.der()).map_or_default(|top| top.issuer_text));
    NotTaken::Unlinked(match top.outline().is_self_issued() {
        true if is_leaf => return NotTaken::NotRegistered,
        true => format!("its root {issuer} is not trusted. To trust it, run {TRUST}"),
        false => format!(
            "the CA certificate {issuer} is missing from its chain, and is not trusted. If it is an intermediate, \
             make the client send it, or run {TRUST} with the mode and templates of its root"
        ),
    })
}

fn subject(certificate: &PathCertificate) -> String {
    x509::quoted(&x509::parse(certificate.der()).map_or_default(|parsed| parsed.subject_text))
}

/// The checks that do not depend on the issuer.
fn check(leaf: &ParsedCertificate, now: Millis) -> Result<(), NotTaken> {
    let problem = if now < leaf.not_before {
        format!("it is not valid before {}", leaf.not_before)
    } else if now > leaf.not_after {
        format!("it expired at {}", leaf.not_after)
    } else if leaf.is_ca {
        "it is a CA certificate".to_owned()
    } else if !leaf.key.can_authenticate() {
        format!("its key is {}: {SUPPORTED_KEYS}", leaf.key)
    } else {
        return Ok(());
    };
    Err(NotTaken::Leaf(problem))
}

fn path(authority: &AuthorityView) -> String {
    format!("authority {}/{}", authority.tenant, authority.name)
}
