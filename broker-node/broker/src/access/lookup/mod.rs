//! Cached control plane lookups: certificates that no known authority has signed, passwords, tokens, and the
//! client details that policies need.

mod details;
mod passwords;
mod users;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::Counter;
use revoq_credentials::{
    AuthorityName, CertificateId, Chain, Credential, DeviceName, Fingerprint, Millis, Newcomer, NotTaken,
    PathCertificate, Principal, Revision, State, TenantName,
};
use revoq_proto::client::{ControlChannel, Persistence};
use revoq_proto::v1;
use tokio::sync::Semaphore;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::cache::Cache;
use crate::config::Limits;
pub(crate) use details::Details;
pub(crate) use passwords::{FoundPassword, KnownPassword};
use users::KeptUser;
pub(crate) use users::{KnownToken, User};

type Client = v1::node_client::NodeClient<Channel>;

/// How long a result is cached, in milliseconds. Events invalidate results earlier, so this only limits the
/// staleness of changes that no event identifies.
const KEPT_MS: u64 = 300_000;
/// How long a negative result is cached, in milliseconds.
const KEPT_UNKNOWN_MS: u64 = 5_000;
/// Intermediate certificates that principals can share. Beyond that, principals hold copies.
const INTERMEDIATES_MAX: usize = 1_024;
/// How long a lookup waits for a permit when `lookups_max` lookups are in flight.
const TURN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
/// The timeout of a lookup, once it has a permit.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The result of looking up a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// Registered. The view may still deny it.
    Registered(Principal),
    /// Registered, but suspended, revoked or deleted.
    Denied(State),
    /// Registered as suspended by its authority's rule, until an administrator approves it.
    AwaitsApproval {
        tenant: TenantName,
        device: DeviceName,
        /// The certificate's id.
        id: CertificateId,
    },
    /// Not registered, and no external authority accepts it.
    NotTaken {
        why: String,
        /// The device that the certificate would belong to, if known.
        device: Option<(TenantName, DeviceName)>,
    },
    /// Not registered.
    Unknown,
}

/// Why a lookup failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// Too many lookups are in flight.
    Busy,
    /// The control plane cannot be reached.
    Unavailable,
}

/// Looks up credentials in the control plane, and caches the results.
pub(crate) struct LookUps {
    channel: ControlChannel,
    under_way: Semaphore,
    /// Counts the lookups that timed out while waiting for a permit.
    refused: Counter,
    cache: Cached<Found>,
    intermediates: Intermediates,
    /// Keyed by `Password::look_up_key`.
    passwords: Cached<Arc<FoundPassword>>,
    users: Cached<KeptUser>,
    details: Cached<Arc<Details>>,
    /// Incremented by each event about a credential.
    changes: AtomicU64,
}

/// Intermediate certificates by fingerprint. Sharing one saves memory, and its signature is verified once for
/// all sessions.
type Intermediates = Cache<Arc<PathCertificate>>;

/// Lookup results, each with its expiry in boot time.
struct Cached<T> {
    answers: Cache<(T, u64)>,
    /// One counter for each first byte of a fingerprint, incremented when an event invalidates such a
    /// fingerprint. The result of a lookup that started before the increment is not cached.
    voids: [AtomicU64; 256],
}

impl LookUps {
    /// Creates the caches. `refused` counts the lookups that fail because too many are in flight.
    pub(crate) fn new(channel: ControlChannel, limits: &Limits, refused: Counter) -> LookUps {
        LookUps {
            channel,
            under_way: Semaphore::new(limits.lookups_max.min(Semaphore::MAX_PERMITS)),
            refused,
            cache: Cached::new(limits.lookups_cached_max),
            intermediates: Cache::new(INTERMEDIATES_MAX),
            passwords: Cached::new(limits.lookups_cached_max),
            users: Cached::new(limits.lookups_cached_max),
            details: Cached::new(limits.lookups_cached_max),
            changes: AtomicU64::new(0),
        }
    }

    /// Looks up the owner of a certificate. `now` is boot time.
    pub(crate) async fn find(&self, fingerprint: Fingerprint, now: u64) -> Result<Found, NoAnswer> {
        if let Some(found) = self.cache.find(&fingerprint, now) {
            return Ok(found);
        }
        let asked = self.cache.voids(&fingerprint);
        let found = self.limited(self.ask_owner(fingerprint)).await?;
        self.cache.keep(fingerprint, found.clone(), now.saturating_add(found.kept_ms()), asked);
        Ok(found)
    }

    /// Tries to register an unknown certificate on its first use, and caches the result. `newcomer` is the
    /// chain to register, or the reason why the node has already rejected it. `now` is boot time.
    pub(crate) async fn introduce(
        &self,
        fingerprint: Fingerprint,
        newcomer: Result<&Newcomer, NotTaken>,
        now: u64,
    ) -> Result<Found, NoAnswer> {
        let asked = self.cache.voids(&fingerprint);
        let found = match newcomer {
            Ok(newcomer) => self.limited(self.ask_to_register(fingerprint, newcomer)).await?,
            Err(not_taken) => Found::NotTaken { why: not_taken.to_string(), device: None },
        };
        self.cache.keep(fingerprint, found.clone(), now.saturating_add(found.kept_ms()), asked);
        Ok(found)
    }

    /// Runs a lookup within the concurrency limit. When thousands of clients reconnect at once, they queue
    /// here.
    async fn limited<T>(&self, ask: impl Future<Output = Result<T, NoAnswer>>) -> Result<T, NoAnswer> {
        let Ok(Ok(_permit)) = tokio::time::timeout(TURN_TIMEOUT, self.under_way.acquire()).await else {
            self.refused.inc();
            return Err(NoAnswer::Busy);
        };
        tokio::time::timeout(TIMEOUT, ask).await.map_err(|_| NoAnswer::Unavailable)?
    }

    async fn ask_owner(&self, fingerprint: Fingerprint) -> Result<Found, NoAnswer> {
        let request = v1::LookUpRequest { fingerprint: fingerprint.0.to_vec().into() };
        let call = |mut client: Client, request| async move { client.look_up(request).await };
        let what = format!("certificate {fingerprint}");
        self.ask(&what, request, call, |response| read(fingerprint, response, &self.intermediates)).await
    }

    async fn ask_to_register(
        &self,
        fingerprint: Fingerprint,
        newcomer: &Newcomer,
    ) -> Result<Found, NoAnswer> {
        let chain = std::iter::once(&newcomer.leaf).chain(&newcomer.intermediates);
        let request = v1::FirstUseRequest { chain: chain.map(|der| der.clone().into()).collect() };
        let call = |mut client: Client, request| async move { client.first_use(request).await };
        let what = format!("first use of certificate {fingerprint}");
        self.ask(&what, request, call, |response| read(fingerprint, response, &self.intermediates)).await
    }

    /// Calls the control plane. `what` describes the lookup in logs. `decode` returns `None` for a malformed
    /// response.
    async fn ask<M: Clone, T, A, R>(
        &self,
        what: &str,
        request: M,
        call: impl Fn(Client, M) -> R,
        read: impl FnOnce(T) -> Option<A>,
    ) -> Result<A, NoAnswer>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let call = |channel| call(Client::new(channel), request.clone());
        let response = self.channel.call(Persistence::READ, call).await.map_err(|status| {
            tracing::debug!(what, %status, "lookup failed");
            NoAnswer::Unavailable
        })?;
        read(response.into_inner()).ok_or_else(|| {
            tracing::warn!(what, "cannot decode the response to a lookup");
            NoAnswer::Unavailable
        })
    }

    /// Invalidates the results for a certificate or username that an event refers to.
    pub(crate) fn void(&self, fingerprint: &Fingerprint) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.cache.void(fingerprint);
        self.passwords.void(fingerprint);
        self.users.void(fingerprint);
        self.details.void(fingerprint);
    }

    /// Returns the number of cached results.
    pub(crate) fn cached(&self) -> usize {
        let of_logins = self.passwords.answers.len() + self.users.answers.len();
        self.cache.answers.len() + of_logins + self.details.answers.len()
    }

    /// Invalidates all results, after a snapshot has replaced the view.
    pub(crate) fn void_all(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.cache.void_all();
        self.passwords.void_all();
        self.users.void_all();
        self.details.void_all();
    }
}

impl Found {
    fn kept_ms(&self) -> u64 {
        match self {
            Found::Unknown | Found::NotTaken { .. } => KEPT_UNKNOWN_MS,
            // Retry soon: an upgraded replica returns the full chain.
            Found::Registered(Principal {
                credential: Credential::Certificate { chain: Some(chain), .. },
                ..
            }) if chain.is_partial => KEPT_UNKNOWN_MS,
            _ => KEPT_MS,
        }
    }
}

impl<T: Clone> Cached<T> {
    fn new(entries_max: usize) -> Cached<T> {
        Cached { answers: Cache::new(entries_max), voids: std::array::from_fn(|_| AtomicU64::new(0)) }
    }

    fn find(&self, fingerprint: &Fingerprint, now: u64) -> Option<T> {
        self.answers.find(fingerprint).filter(|(_, until)| now < *until).map(|(found, _)| found)
    }

    fn voids(&self, fingerprint: &Fingerprint) -> u64 {
        self.voids[usize::from(fingerprint.0[0])].load(Ordering::SeqCst)
    }

    /// Caches a result. `generation` is the fingerprint's generation at the start of the lookup.
    fn keep(&self, fingerprint: Fingerprint, found: T, until: u64, asked: u64) {
        self.answers.keep(fingerprint, (found, until));
        // Check after inserting: if this races with `invalidate`, whichever runs last removes the entry.
        if self.voids(&fingerprint) != asked {
            self.answers.remove(&fingerprint);
        }
    }

    fn void(&self, fingerprint: &Fingerprint) {
        self.voids[usize::from(fingerprint.0[0])].fetch_add(1, Ordering::SeqCst);
        self.answers.remove(fingerprint);
    }

    fn void_all(&self) {
        for count in &self.voids {
            count.fetch_add(1, Ordering::SeqCst);
        }
        self.answers.clear();
    }
}

/// Returns `None` if the response is malformed.
fn read(fingerprint: Fingerprint, response: v1::LookUpResponse, shared: &Intermediates) -> Option<Found> {
    let effective = response.effective();
    let Some(certificate) = response.certificate else {
        if response.refusal.is_empty() {
            return Some(Found::Unknown);
        }
        let device = response.refused_device;
        let device = device.and_then(|of| Some((of.tenant.parse().ok()?, of.name.parse().ok()?)));
        return Some(Found::NotTaken { why: response.refusal, device });
    };
    match effective {
        v1::State::Unspecified => None,
        v1::State::Suspended if response.awaits_approval => Some(Found::AwaitsApproval {
            tenant: certificate.tenant.parse().ok()?,
            device: certificate.device.parse().ok()?,
            id: certificate.id.parse().ok()?,
        }),
        v1::State::Suspended => Some(Found::Denied(State::Suspended)),
        v1::State::Revoked => Some(Found::Denied(State::Revoked)),
        v1::State::Deleted => Some(Found::Denied(State::Deleted)),
        v1::State::Inactive | v1::State::Active => {
            let tenant: TenantName = certificate.tenant.parse().ok()?;
            let device: DeviceName = certificate.device.parse().ok()?;
            let authority = match certificate.authority.as_str() {
                "" => None,
                name => Some(name.parse::<AuthorityName>().ok()?),
            };
            let (not_before, not_after) =
                (Millis(certificate.not_before_ms), Millis(certificate.not_after_ms));
            let chain = Some(Arc::new(chain(&certificate.der, response.path, shared)?));
            let credential =
                Credential::Certificate { fingerprint, twin: None, authority, chain, not_before, not_after };
            let device = Some(device);
            Some(Found::Registered(Principal { tenant, device, credential, secret: None }))
        }
    }
}

fn chain(leaf: &[u8], path: Option<v1::look_up_response::Path>, shared: &Intermediates) -> Option<Chain> {
    let Some(path) = path else { return Some(Chain { is_partial: true, ..Chain::of_leaf(leaf) }) };
    let intermediate = |der: &[u8]| {
        let fingerprint = Fingerprint::of(der);
        shared.find(&fingerprint).or_else(|| {
            let certificate = Arc::new(PathCertificate::new(der)?);
            shared.keep(fingerprint, Arc::clone(&certificate));
            Some(certificate)
        })
    };
    Some(Chain {
        intermediates: path.intermediates.iter().map(|der| intermediate(der)).collect::<Option<_>>()?,
        authorities: path.authorities.iter().map(|name| name.parse().ok()).collect::<Option<_>>()?,
        registered: Revision(path.registered_revision),
        ..Chain::of_leaf(leaf)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Fingerprint = Fingerprint([1; 32]);

    fn response(state: v1::State) -> v1::LookUpResponse {
        let certificate = v1::Certificate {
            tenant: "t".into(),
            device: "d".into(),
            not_after_ms: 9,
            ..v1::Certificate::default()
        };
        let (certificate, effective) = (Some(certificate), state.into());
        v1::LookUpResponse { certificate, effective, revision: 7, ..Default::default() }
    }

    #[test]
    fn responses_are_decoded() {
        let read = |fingerprint, response| read(fingerprint, response, &Cache::new(1));
        let Some(Found::Registered(principal)) = read(ONE, response(v1::State::Inactive)) else {
            panic!("an inactive certificate authenticates");
        };
        assert_eq!(principal.tenant.as_ref(), "t");
        let chain = Some(Arc::new(Chain { is_partial: true, ..Chain::default() }));
        let (not_before, not_after) = (Millis(0), Millis(9));
        assert_eq!(
            principal.credential,
            Credential::Certificate {
                fingerprint: ONE,
                twin: None,
                authority: None,
                chain,
                not_before,
                not_after
            }
        );
        assert_eq!(read(ONE, response(v1::State::Suspended)), Some(Found::Denied(State::Suspended)));
        assert_eq!(read(ONE, v1::LookUpResponse::default()), Some(Found::Unknown));
        let refused = v1::LookUpResponse { refusal: "no".into(), ..Default::default() };
        assert_eq!(read(ONE, refused), Some(Found::NotTaken { why: "no".into(), device: None }));
        let mut waiting = v1::LookUpResponse { awaits_approval: true, ..response(v1::State::Suspended) };
        assert_eq!(read(ONE, waiting.clone()), None, "the certificate has no id");
        waiting.certificate.as_mut().expect("a certificate").id = "07".repeat(16);
        assert!(matches!(read(ONE, waiting.clone()), Some(Found::AwaitsApproval { .. })));
        waiting.effective = v1::State::Revoked.into();
        assert_eq!(read(ONE, waiting), Some(Found::Denied(State::Revoked)));
        assert_eq!(read(ONE, response(v1::State::Unspecified)), None);
    }

    #[test]
    fn results_are_cached_until_they_expire() {
        let cached = Cached::new(100);
        cached.keep(ONE, Found::Unknown, 7, 0);
        assert_eq!(cached.find(&ONE, 6), Some(Found::Unknown));
        assert_eq!(cached.find(&ONE, 7), None);
        cached.keep(ONE, Found::Denied(State::Revoked), 9, 0);
        assert_eq!(cached.find(&ONE, 8), Some(Found::Denied(State::Revoked)));
    }

    #[test]
    fn an_event_invalidates_cached_and_in_flight_lookups() {
        let cached = Cached::new(100);
        cached.keep(ONE, Found::Unknown, 9, cached.voids(&ONE));
        cached.void(&ONE);
        assert_eq!(cached.find(&ONE, 1), None);
        let asked = cached.voids(&ONE);
        cached.void(&ONE);
        cached.keep(ONE, Found::Unknown, 9, asked);
        assert_eq!(cached.find(&ONE, 1), None);
        let asked = cached.voids(&ONE);
        cached.void_all();
        cached.keep(ONE, Found::Unknown, 9, asked);
        assert_eq!(cached.find(&ONE, 1), None);
    }
}
