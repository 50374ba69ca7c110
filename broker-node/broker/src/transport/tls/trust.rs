//! Identifies a client by its certificate: either a device named by one of our authorities, or a leaf that
//! must be looked up.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use revoq_credentials::x509::{self, DeviceUri};
use revoq_credentials::{
    AuthorityName, AuthorityView, ExternalAuthorities, Fingerprint, Millis, NotTaken, Principal, TenantName,
    TransportCredential, UnregisteredCertificate, View, lineage,
};
use revoq_overload::Share;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, OtherError};
use webpki::{EndEntityCert, KeyUsage};

use crate::cache::SharedCache;

/// The identity of a leaf whose key the client has proved it holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertificateIdentity {
    /// One of our authorities issued the leaf, which names the device.
    Issued(Principal),
    /// None of our authorities issued the leaf, but it may be registered directly.
    Unknown {
        /// The fingerprint of the whole leaf.
        fingerprint: Fingerprint,
        /// The leaf's notAfter time.
        not_after: Millis,
        /// Stands for the tenant until the leaf is looked up. All self-issued leaves have one share.
        issuer: Share,
    },
}

/// An unknown leaf, and the external authorities that may register it on first use.
#[derive(Debug)]
pub(crate) struct FirstUseCandidate {
    newcomer: UnregisteredCertificate,
    authorities: Arc<ExternalAuthorities>,
}

impl FirstUseCandidate {
    /// Returns the tenant and the request for the control plane to decide on, or the reason why the leaf can be
    /// rejected locally.
    pub(crate) fn evaluate(&self, now: Millis) -> Result<(&TenantName, &UnregisteredCertificate), NotTaken> {
        self.authorities.registering_authority(&self.newcomer, now).map(|by| (&by.tenant, &self.newcomer))
    }
}

/// The view's signing authorities as trust anchors, and a cache of results per leaf.
///
/// Intermediates sent by the client are ignored, because our authorities sign leaves directly. The result
/// therefore depends only on the leaf and the authorities, and is the same on any node at any time.
pub(crate) struct ClientTrustStore {
    anchors: ArcSwap<TrustAnchors>,
    external: ArcSwap<ExternalAuthorities>,
    known: SharedCache<CachedLeafCertificate>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Default)]
struct TrustAnchors {
    /// A leaf is verified only against the tenant that it names. Otherwise, another tenant's authorities with the
    /// same subject would each cost a signature check, and use up webpki's budget for those.
    by_tenant: HashMap<TenantName, TenantAnchors>,
    /// All signing authorities, including unusable ones.
    all_signers: Vec<SigningAuthority>,
}

#[derive(Default)]
struct TenantAnchors {
    anchors: Vec<TrustAnchor<'static>>,
    /// The authority for the anchor at the same index.
    signers: Vec<SigningAuthority>,
}

/// The details of a signing authority that are needed to identify its leaves. Every certificate that it
/// issued was registered at signing.
#[derive(Clone, PartialEq, Eq)]
struct SigningAuthority {
    tenant: TenantName,
    name: AuthorityName,
    fingerprint: Fingerprint,
    not_after: Millis,
}

/// The time-independent facts about a leaf.
#[derive(Clone)]
struct CachedLeafCertificate {
    identity: CertificateIdentity,
    not_before: Millis,
}

impl ClientTrustStore {
    pub(crate) fn new(algorithms: WebPkiSupportedAlgorithms, cached_max: usize) -> ClientTrustStore {
        let anchors = ArcSwap::default();
        let external = ArcSwap::default();
        ClientTrustStore { anchors, external, known: SharedCache::new(cached_max), algorithms }
    }

    /// Adopts the view's authorities if they have changed, regardless of their states. An authority that is
    /// not a usable trust anchor is skipped.
    pub(crate) fn update(&self, view: &View) {
        if !self.external.load().is_current_for(view.authorities()) {
            self.external.store(Arc::new(ExternalAuthorities::from_authorities(view.authorities().cloned())));
        }
        // Device names from an external authority are not trusted, so its leaves are looked up.
        let signing = || view.authorities().filter(|authority| authority.signs);
        let signers: Vec<_> = signing().map(SigningAuthority::from).collect();
        if signers == self.anchors.load().all_signers {
            return;
        }
        let mut anchors = TrustAnchors { all_signers: signers, ..TrustAnchors::default() };
        for authority in signing() {
            let der = CertificateDer::from(authority.der.as_slice());
            let Ok(anchor) = webpki::anchor_from_trusted_cert(&der) else {
                tracing::warn!(tenant = %authority.tenant, authority = %authority.name, "authority is not usable as a trust anchor");
                continue;
            };
            let own = anchors.by_tenant.entry(authority.tenant.clone()).or_default();
            own.anchors.push(anchor.to_owned());
            own.signers.push(authority.into());
        }
        self.anchors.store(anchors.into());
        self.known.clear();
    }

    /// Identifies the owner of a leaf, which need not have been verified yet. Expiry is left to the verdict,
    /// which checks for denials first.
    ///
    /// # Errors
    /// Fails if the certificate cannot be parsed or is not yet valid.
    pub(crate) fn identify(
        &self,
        leaf: &CertificateDer<'_>,
        now: Millis,
    ) -> Result<CertificateIdentity, CertificateError> {
        let fingerprint = Fingerprint::of(leaf);
        let known = match self.known.find(&fingerprint) {
            Some(known) => known,
            None => self.identify_and_cache(leaf, fingerprint)?,
        };
        if now < known.not_before { Err(CertificateError::NotValidYet) } else { Ok(known.identity) }
    }

    /// Builds a candidate from the chain of an unknown leaf. Returns `None` if no external authority
    /// registers certificates on first use.
    pub(crate) fn candidate(&self, chain: &[CertificateDer<'_>]) -> Option<Box<FirstUseCandidate>> {
        let authorities = self.external.load_full();
        if !authorities.has_first_use_rule() {
            return None;
        }
        let newcomer = UnregisteredCertificate::from_chain(chain.iter().map(|der| der.to_vec()))?;
        Some(Box::new(FirstUseCandidate { newcomer, authorities }))
    }

    /// Returns the number of cached leaves.
    pub(crate) fn cached(&self) -> usize {
        self.known.len()
    }

    fn identify_and_cache(
        &self,
        der: &CertificateDer<'_>,
        fingerprint: Fingerprint,
    ) -> Result<CachedLeafCertificate, CertificateError> {
        let parsed =
            x509::parse(der).map_err(|error| CertificateError::Other(OtherError(Arc::new(error))))?;
        let anchors = self.anchors.load_full();
        let issued = parsed.device_uri().and_then(|DeviceUri { tenant, device }| {
            let signer = self.find_signer(anchors.by_tenant.get(&tenant)?, der, parsed.not_before)?;
            let credential = TransportCredential::Certificate {
                fingerprint,
                twin: x509::twin(der).map(|twin| Fingerprint::of(&twin)),
                authority: Some(signer.name),
                chain: None,
                position: lineage::position_of(&parsed.serial),
                not_before: parsed.not_before,
                // A session does not outlive the authority either.
                not_after: parsed.not_after.min(signer.not_after),
            };
            Some(CertificateIdentity::Issued(Principal {
                tenant,
                device: Some(device),
                credential,
                secret: None,
            }))
        });
        let issuer = Share::of((parsed.issuer != parsed.subject).then_some(&parsed.issuer));
        let unknown = CertificateIdentity::Unknown { fingerprint, not_after: parsed.not_after, issuer };
        let share = match &issued {
            Some(CertificateIdentity::Issued(principal)) => Share::of(&principal.tenant),
            _ => issuer,
        };
        let leaf =
            CachedLeafCertificate { identity: issued.unwrap_or(unknown), not_before: parsed.not_before };
        self.known.insert_for(share, fingerprint, leaf.clone());
        // Check after inserting, so that if this races with `update`, whichever runs last removes the stale
        // entry.
        if !Arc::ptr_eq(&anchors, &self.anchors.load()) {
            self.known.remove(&fingerprint);
        }
        Ok(leaf)
    }

    /// Returns the authority that signed a leaf. Any `webpki` error means that none of ours did.
    fn find_signer(
        &self,
        anchors: &TenantAnchors,
        leaf: &CertificateDer<'_>,
        valid_at: Millis,
    ) -> Option<SigningAuthority> {
        let end_entity = EndEntityCert::try_from(leaf).ok()?;
        let path = end_entity.verify_for_usage(
            self.algorithms.all,
            &anchors.anchors,
            &[],
            UnixTime::since_unix_epoch(Duration::from_millis(valid_at.0)),
            KeyUsage::client_auth(),
            None,
            None,
        );
        let path = path.ok()?;
        let index = anchors.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()))?;
        Some(anchors.signers[index].clone())
    }
}

impl From<&AuthorityView> for SigningAuthority {
    fn from(authority: &AuthorityView) -> SigningAuthority {
        SigningAuthority {
            tenant: authority.tenant.clone(),
            name: authority.name.clone(),
            fingerprint: authority.fingerprint,
            not_after: authority.not_after,
        }
    }
}

impl std::fmt::Debug for ClientTrustStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClientTrustStore({} authorities)", self.anchors.load().all_signers.len())
    }
}

#[cfg(test)]
mod tests {
    use revoq_credentials::{Change, State};

    use super::*;
    use crate::clock;
    use crate::transport::tls::provider;
    use crate::transport::tls::tests::certificates::{TestAuthority, view};

    #[test]
    fn the_authorities_of_other_tenants_add_nothing_to_a_handshake() {
        let own = TestAuthority::new("devices");
        let leaf = CertificateDer::from(own.issue("urn:revoq:default:meter").der);
        let candidates = [20, 200].map(|authorities| {
            let namesakes = (0..authorities).map(|number| {
                let change = TestAuthority::new("devices").change(&format!("a{number}"), State::Active, true);
                let Change::Authority(authority) = change else { panic!("not an authority") };
                let tenant = format!("busy-{}", number / 100).parse().expect("a name");
                Change::Authority(AuthorityView { tenant, ..authority })
            });
            let trust = ClientTrustStore::new(provider().signature_verification_algorithms, 100);
            trust.update(&view(namesakes.chain([own.change("devices", State::Active, true)])));
            let identity = trust.identify(&leaf, clock::now().millis());
            assert!(matches!(identity, Ok(CertificateIdentity::Issued(_))), "{identity:?}");
            trust.anchors.load().by_tenant[&TenantName::default()].anchors.len()
        });
        assert_eq!(candidates, [1, 1]);
    }
}
