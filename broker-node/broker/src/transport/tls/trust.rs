//! Whom a client certificate makes the client: a device that an authority of ours names, or a leaf that must be looked up.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use revoq_credentials::x509::{self, DeviceUri};
use revoq_credentials::{
    AuthorityName, AuthorityView, Credential, DeviceName, ExternalAuthorities, Fingerprint, Millis, Newcomer,
    NotTaken, Principal, TenantName, View,
};
use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::cache::Cache;

/// A leaf whose key the client has proved to hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// An authority of ours vouches for it and names the device.
    Vouched(Principal),
    /// Nobody vouches for it: it may be registered as it is.
    Unknown {
        /// Of the whole leaf.
        fingerprint: Fingerprint,
        /// Its notAfter.
        not_after: Millis,
    },
}

/// A leaf that nobody vouches for, and the external authorities of which one may take it at its first use.
#[derive(Debug)]
pub(crate) struct Candidate {
    newcomer: Newcomer,
    authorities: Arc<ExternalAuthorities>,
}

impl Candidate {
    /// What is for the control plane to decide, or why that needs not be asked.
    pub(crate) fn judge(&self, now: Millis) -> Result<&Newcomer, NotTaken> {
        self.authorities.taker(&self.newcomer, now).map(|_| &self.newcomer)
    }
}

/// The authorities of the view that sign here, as trust anchors, and what was found out about leaves.
///
/// What a client sends beside its leaf does not matter: whatever an authority of ours signed hangs directly below it. So the
/// answer follows from the leaf and the authorities alone, and is the same wherever and whenever it is asked for.
pub(crate) struct Trust {
    anchors: ArcSwap<Anchors>,
    external: ArcSwap<ExternalAuthorities>,
    known: Cache<Leaf>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Default)]
struct Anchors {
    anchors: Vec<TrustAnchor<'static>>,
    /// All that sign, those that are not usable included.
    of: Vec<Voucher>,
    /// At the same index as its anchor.
    vouchers: Vec<Voucher>,
}

/// An authority, as what it vouches for needs to know it. Whatever it issued was registered when it was signed.
#[derive(Clone, PartialEq, Eq)]
struct Voucher {
    tenant: TenantName,
    name: AuthorityName,
    fingerprint: Fingerprint,
    not_after: Millis,
}

/// What holds at any time.
#[derive(Clone)]
struct Leaf {
    identity: Identity,
    not_before: Millis,
}

impl Trust {
    pub(crate) fn new(algorithms: WebPkiSupportedAlgorithms, cached_max: usize) -> Trust {
        let (anchors, external) = (ArcSwap::default(), ArcSwap::default());
        Trust { anchors, external, known: Cache::new(cached_max), algorithms }
    }

    /// Takes over the authorities of a view, if there are others than before; their states do not matter here. An
    /// authority that is no usable trust anchor vouches for nobody.
    pub(crate) fn update(&self, view: &View) {
        if !self.external.load().are_those_of(view.authorities()) {
            self.external.store(Arc::new(ExternalAuthorities::among(view.authorities().cloned())));
        }
        // What an external authority says of devices is not ours: its leaves are looked up.
        let signing = || view.authorities().filter(|authority| authority.signs);
        let vouchers: Vec<_> = signing().map(Voucher::from).collect();
        if vouchers == self.anchors.load().of {
            return;
        }
        let mut anchors = Anchors { of: vouchers, ..Anchors::default() };
        for authority in signing() {
            let der = CertificateDer::from(authority.der.as_slice());
            let Ok(anchor) = webpki::anchor_from_trusted_cert(&der) else {
                tracing::warn!(tenant = %authority.tenant, authority = %authority.name, "not usable as a trust anchor");
                continue;
            };
            anchors.anchors.push(anchor.to_owned());
            anchors.vouchers.push(authority.into());
        }
        self.anchors.store(anchors.into());
        self.known.clear();
    }

    /// Who the owner of a leaf is. It need not have been verified before. Whether it has expired is for the verdict to say,
    /// which looks at what denies it first.
    ///
    /// # Errors
    /// A certificate that cannot be read, or that is not valid yet.
    pub(crate) fn identify(
        &self,
        leaf: &CertificateDer<'_>,
        now: Millis,
    ) -> Result<Identity, CertificateError> {
        let fingerprint = Fingerprint::of(leaf);
        let known = match self.known.find(&fingerprint) {
            Some(known) => known,
            None => self.find_out(leaf, fingerprint)?,
        };
        if now < known.not_before { Err(CertificateError::NotValidYet) } else { Ok(known.identity) }
    }

    /// Of a leaf that nobody vouches for, with what the client sent beside it. `None`: no external authority takes any.
    pub(crate) fn candidate(&self, chain: &[CertificateDer<'_>]) -> Option<Box<Candidate>> {
        let authorities = self.external.load_full();
        if !authorities.take_any() {
            return None;
        }
        let newcomer = Newcomer::from_chain(chain.iter().map(|der| der.to_vec()))?;
        Some(Box::new(Candidate { newcomer, authorities }))
    }

    /// Leaves that are remembered.
    pub(crate) fn cached(&self) -> usize {
        self.known.len()
    }

    fn find_out(&self, der: &CertificateDer<'_>, fingerprint: Fingerprint) -> Result<Leaf, CertificateError> {
        let parsed = x509::parse(der).map_err(|_| CertificateError::BadEncoding)?;
        let anchors = self.anchors.load_full();
        let vouched = self.voucher(&anchors, der, parsed.not_before).and_then(|voucher| {
            let device = device(&parsed, &voucher.tenant)?;
            let credential = Credential::Certificate {
                fingerprint,
                twin: x509::twin(der).map(|twin| Fingerprint::of(&twin)),
                authority: Some(voucher.name),
                chain: None,
                not_before: parsed.not_before,
                // A session does not outlive the authority either.
                not_after: parsed.not_after.min(voucher.not_after),
            };
            let tenant = voucher.tenant;
            Some(Identity::Vouched(Principal { tenant, device: Some(device), credential, secret: None }))
        });
        let unknown = Identity::Unknown { fingerprint, not_after: parsed.not_after };
        let leaf = Leaf { identity: vouched.unwrap_or(unknown), not_before: parsed.not_before };
        self.known.keep(fingerprint, leaf.clone());
        // Looked at after keeping: of this and `update`, the later one sees the other.
        if !Arc::ptr_eq(&anchors, &self.anchors.load()) {
            self.known.remove(&fingerprint);
        }
        Ok(leaf)
    }

    /// The authority that signed a leaf. Whatever WebPKI dislikes only means that nobody vouches for it.
    fn voucher(&self, anchors: &Anchors, leaf: &CertificateDer<'_>, valid_at: Millis) -> Option<Voucher> {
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
        Some(anchors.vouchers[index].clone())
    }
}

/// The device that one of our certificates names. An authority names devices of its own tenant only.
fn device(parsed: &x509::Parsed, tenant: &TenantName) -> Option<DeviceName> {
    let mut devices = parsed.uris.iter().filter_map(|uri| uri.parse::<DeviceUri>().ok());
    devices.find(|uri| uri.tenant == *tenant).map(|uri| uri.device)
}

impl From<&AuthorityView> for Voucher {
    fn from(authority: &AuthorityView) -> Voucher {
        Voucher {
            tenant: authority.tenant.clone(),
            name: authority.name.clone(),
            fingerprint: authority.fingerprint,
            not_after: authority.not_after,
        }
    }
}

impl std::fmt::Debug for Trust {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Trust({} authorities)", self.anchors.load().vouchers.len())
    }
}
