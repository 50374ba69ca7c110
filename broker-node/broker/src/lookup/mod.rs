//! Cached control plane lookups: certificates that no known authority has signed, passwords, tokens, and the
//! client details that policies need.

mod calls;
mod details;
mod jwts;
mod label_changes;
mod passwords;
mod users;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use revoq_credentials::{
    AuthorityName, CertificateChain, CertificateId, DeviceName, Fingerprint, Millis, NotTaken,
    PathCertificate, Principal, QualifiedDevice, Revision, State, TenantName, TransportCredential,
    UnregisteredCertificate,
};
use revoq_overload::Share;
use revoq_proto::client::ControlChannel;
use revoq_proto::v1;
use revoq_proto::v1::credential_query::Query;
use revoq_proto::v1::lookup_result::Found;
use revoq_proto::v1::lookups_client::LookupsClient;
use tonic::Code;

use crate::cache::SharedCache;
use crate::config::Limits;
use crate::history::Explanation;
use crate::overload::LoadShedder;
use crate::pool::{Tenancy, TenantPool};
use calls::LookupQueue;
pub(crate) use details::ClientDetails;
pub(crate) use jwts::JwtLookupResult;
use label_changes::LabelChanges;
pub(crate) use passwords::{PasswordLookupResult, StoredPassword};
use users::CachedUsername;
pub(crate) use users::{StoredToken, UsernameLookupResult};

/// How long the result of a credential lookup is cached. A change to the credential takes effect immediately.
///
/// Events invalidate results, so this duration only limits the staleness of changes that no event identifies.
const CACHE_TTL_MS: u64 = 300_000; // limit: lookups
/// How long a negative result is cached at first. The time doubles with each repetition.
const NEGATIVE_TTL_MS: u64 = 5_000; // limit: lookups
/// The maximum number of intermediate certificates that principals can share. Principals hold their own
/// copies of any further intermediates.
const INTERMEDIATES_MAX: usize = 1_024;

/// The result of looking up a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertificateLookupResult {
    /// Registered. The view may still deny it.
    Registered(Principal),
    /// Registered, but suspended, revoked or deleted.
    Denied(State, Option<QualifiedDevice>),
    /// Registered as suspended by its authority's rule, until an administrator approves it.
    AwaitsApproval {
        tenant: TenantName,
        device: DeviceName,
        /// The certificate's id.
        id: CertificateId,
    },
    /// Not registered, and no external authority accepts it.
    Rejected {
        why: Box<Explanation>,
        /// The device that the certificate would belong to, if known.
        device: Option<QualifiedDevice>,
    },
    /// Not registered.
    Unknown,
}

/// Why a lookup failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LookupError {
    /// Too many lookups are in flight.
    Busy,
    /// The control plane cannot be reached.
    Unavailable,
}

/// Looks up credentials in the control plane, and caches the results.
pub(crate) struct CredentialLookupClient {
    channel: ControlChannel,
    reads: LookupQueue<v1::CredentialQuery>,
    first_uses: LookupQueue<v1::FirstUseRequest>,
    jwt_logins: LookupQueue<v1::JwtLoginRequest>,
    /// Counts the lookups that timed out while waiting for a permit.
    refused: Counter,
    /// Certificates that are registered and not denied.
    cache: LookupCache<CertificateLookupResult>,
    /// All other certificates. They cannot evict those in `cache`.
    rejections: LookupCache<CertificateLookupResult>,
    intermediates: IntermediateCache,
    /// Keyed by `Password::look_up_key`.
    passwords: LookupCache<Arc<PasswordLookupResult>>,
    users: LookupCache<CachedUsername>,
    details: LookupCache<Arc<ClientDetails>>,
    jwts: LookupCache<jwts::CachedJwt>,
    key_refreshes: TenantPool,
    label_changes: LabelChanges,
    /// Incremented by each event.
    changes: AtomicU64,
}

/// Intermediate certificates by fingerprint. Sharing one saves memory, and its signature is verified once for
/// all sessions.
type IntermediateCache = SharedCache<Arc<PathCertificate>>;

#[derive(Clone)]
struct CachedLookup<T> {
    found: T,
    /// The expiry, in boot time.
    until: u64,
    /// The lifetime of a negative result.
    negative_ttl_ms: Option<u64>,
}

/// Lookup results by fingerprint.
struct LookupCache<T> {
    entries: SharedCache<CachedLookup<T>>,
    /// One counter for each first byte of a fingerprint, incremented when an event invalidates such a
    /// fingerprint. The result of a lookup that started before the increment is not cached.
    generations: [AtomicU64; 256],
}

impl CredentialLookupClient {
    /// Creates the caches. `refused` counts the lookups that fail because too many are in flight.
    pub(crate) fn new(
        channel: ControlChannel,
        limits: &Limits,
        shedder: &Arc<LoadShedder>,
        tenancy: Tenancy,
        refused: Counter,
    ) -> CredentialLookupClient {
        CredentialLookupClient {
            reads: LookupQueue::new(channel.clone(), shedder.clone(), refused.clone()),
            first_uses: LookupQueue::new(channel.clone(), shedder.clone(), refused.clone()),
            jwt_logins: LookupQueue::new(channel.clone(), shedder.clone(), refused.clone()),
            channel,
            refused,
            cache: LookupCache::new(limits.lookups_cached_max),
            rejections: LookupCache::new(limits.lookups_cached_max),
            intermediates: SharedCache::new(INTERMEDIATES_MAX),
            passwords: LookupCache::new(limits.lookups_cached_max),
            users: LookupCache::new(limits.lookups_cached_max),
            details: LookupCache::new(limits.lookups_cached_max),
            jwts: LookupCache::new(limits.lookups_cached_max),
            key_refreshes: TenantPool::new(jwts::KEY_REFRESHES_MAX, tenancy),
            label_changes: LabelChanges::new(),
            changes: AtomicU64::new(0),
        }
    }

    /// Looks up the owner of a certificate. `now` is boot time.
    pub(crate) async fn find(
        &self,
        fingerprint: Fingerprint,
        share: Share,
        now: u64,
    ) -> Result<CertificateLookupResult, LookupError> {
        if let Some(found) =
            self.cache.find(&fingerprint, now).or_else(|| self.rejections.find(&fingerprint, now))
        {
            return Ok(found);
        }
        let query = Query::Certificate(v1::LookUpRequest { fingerprint: fingerprint.0.to_vec().into() });
        self.fetch_owner(&self.reads, v1::CredentialQuery { query: Some(query) }, share, fingerprint, now)
            .await
    }

    /// Tries to register an unknown certificate on its first use, and caches the result. `newcomer` is the
    /// chain to register, or the reason why the node has already rejected it. `now` is boot time.
    pub(crate) async fn register_on_first_use(
        &self,
        fingerprint: Fingerprint,
        newcomer: Result<(&TenantName, &UnregisteredCertificate), NotTaken>,
        now: u64,
    ) -> Result<CertificateLookupResult, LookupError> {
        if let Some(found @ CertificateLookupResult::Rejected { .. }) =
            self.rejections.find(&fingerprint, now)
        {
            return Ok(found);
        }
        let (tenant, request) = match newcomer {
            Ok((tenant, newcomer)) => {
                let chain = std::iter::once(&newcomer.leaf).chain(&newcomer.intermediates);
                (tenant, v1::FirstUseRequest { chain: chain.map(|der| der.clone().into()).collect() })
            }
            // This is not cached, because it depends on the intermediates, and on the view during the handshake.
            Err(why) => {
                let (cause, summary) = why.cause();
                let why = Box::new(Explanation { cause, summary, text: why.to_string() });
                return Ok(CertificateLookupResult::Rejected { why, device: None });
            }
        };
        self.fetch_owner(&self.first_uses, request, Share::of(tenant), fingerprint, now).await
    }

    async fn fetch_owner<Q: calls::LookupRequest>(
        &self,
        queue: &LookupQueue<Q>,
        request: Q,
        share: Share,
        fingerprint: Fingerprint,
        now: u64,
    ) -> Result<CertificateLookupResult, LookupError> {
        let accepted = self.cache.generation(&fingerprint);
        let rejected = self.rejections.generation(&fingerprint);
        let decode = |found| match found {
            Found::Certificate(response) => decode(fingerprint, response, &self.intermediates),
            _ => None,
        };
        let found = queue.request(request, share, decode).await?;
        if let CertificateLookupResult::Registered(principal) = &found {
            let until = now.saturating_add(CACHE_TTL_MS);
            self.cache.insert(fingerprint, Share::of(&principal.tenant), found.clone(), until, accepted);
        } else {
            self.rejections.insert_negative(fingerprint, share, found.clone(), now, rejected);
        }
        Ok(found)
    }

    async fn read<T>(
        &self,
        tenant: &TenantName,
        query: Query,
        decode: impl FnOnce(Found) -> Option<T>,
    ) -> Result<T, LookupError> {
        self.reads.request(v1::CredentialQuery { query: Some(query) }, Share::of(tenant), decode).await
    }

    /// Returns once a usage report is committed, with the fingerprints that have no row.
    pub(crate) async fn record_usage(&self, request: &v1::RecordUsageRequest) -> Result<Vec<Bytes>, Code> {
        let call = |channel| async move { LookupsClient::new(channel).record_usage(request.clone()).await };
        calls::call(&self.channel, call).await.map(|response| response.into_inner().unknown)
    }

    /// Invalidates the negative results for usernames and JWTs, because any event may add their devices.
    pub(crate) fn note_event(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Invalidates the negative results for certificates, after an event that may admit some without naming
    /// them.
    pub(crate) fn invalidate_rejections(&self) {
        self.rejections.invalidate_all();
    }

    /// Invalidates the results for a certificate or username that an event refers to.
    pub(crate) fn invalidate(&self, fingerprint: &Fingerprint) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.cache.invalidate(fingerprint);
        self.rejections.invalidate(fingerprint);
        self.passwords.invalidate(fingerprint);
        self.users.invalidate(fingerprint);
        self.details.invalidate(fingerprint);
    }

    /// Returns the number of cached results.
    pub(crate) fn cached(&self) -> usize {
        let of_logins = self.passwords.entries.len() + self.users.entries.len() + self.jwts.entries.len();
        self.cache.entries.len() + self.rejections.entries.len() + of_logins + self.details.entries.len()
    }

    /// Invalidates all results, after a snapshot has replaced the view.
    pub(crate) fn invalidate_all(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.cache.invalidate_all();
        self.rejections.invalidate_all();
        self.passwords.invalidate_all();
        self.users.invalidate_all();
        self.jwts.invalidate_all();
        self.details.invalidate_all();
    }
}

impl<T: Clone> LookupCache<T> {
    fn new(entries_max: usize) -> LookupCache<T> {
        LookupCache {
            entries: SharedCache::new(entries_max),
            generations: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    fn find(&self, fingerprint: &Fingerprint, now: u64) -> Option<T> {
        self.entries.find(fingerprint).filter(|entry| now < entry.until).map(|entry| entry.found)
    }

    fn generation(&self, fingerprint: &Fingerprint) -> u64 {
        self.generations[usize::from(fingerprint.0[0])].load(Ordering::SeqCst)
    }

    /// Caches a result. `generation` is the fingerprint's generation at the start of the lookup.
    fn insert(&self, fingerprint: Fingerprint, share: Share, found: T, until: u64, generation: u64) {
        self.store(fingerprint, share, CachedLookup { found, until, negative_ttl_ms: None }, generation);
    }

    /// Caches a negative result, for twice as long as the one that has just expired. A device that retries
    /// forever therefore costs one lookup per [`CACHE_TTL_MS`].
    fn insert_negative(&self, fingerprint: Fingerprint, share: Share, found: T, now: u64, generation: u64) {
        let ttl = match self.entries.find(&fingerprint) {
            Some(CachedLookup { until, negative_ttl_ms: Some(ttl), .. }) if now < until => ttl,
            Some(CachedLookup { until, negative_ttl_ms: Some(ttl), .. }) if now - until < CACHE_TTL_MS => {
                (2 * ttl).min(CACHE_TTL_MS)
            }
            _ => NEGATIVE_TTL_MS,
        };
        let entry = CachedLookup { found, until: now.saturating_add(ttl), negative_ttl_ms: Some(ttl) };
        self.store(fingerprint, share, entry, generation);
    }

    fn store(&self, fingerprint: Fingerprint, share: Share, entry: CachedLookup<T>, generation: u64) {
        self.entries.insert_for(share, fingerprint, entry);
        // Check after inserting: if this races with `invalidate`, whichever runs last removes the entry.
        if self.generation(&fingerprint) != generation {
            self.entries.remove(&fingerprint);
        }
    }

    fn invalidate(&self, fingerprint: &Fingerprint) {
        self.generations[usize::from(fingerprint.0[0])].fetch_add(1, Ordering::SeqCst);
        self.entries.remove(fingerprint);
    }

    fn invalidate_all(&self) {
        for count in &self.generations {
            count.fetch_add(1, Ordering::SeqCst);
        }
        self.entries.clear();
    }
}

/// Returns `None` if the response is malformed.
fn decode(
    fingerprint: Fingerprint,
    response: v1::LookUpResponse,
    shared: &IntermediateCache,
) -> Option<CertificateLookupResult> {
    let effective = response.effective();
    let Some(certificate) = response.certificate else {
        if response.refusal.is_empty() {
            return Some(CertificateLookupResult::Unknown);
        }
        let device = response.refused_device;
        let device = device.and_then(|of| qualified_device(&of.tenant, &of.name));
        let cause = response.typed_cause?;
        let why = Box::new(Explanation::from_replica(&cause, response.refusal));
        return Some(CertificateLookupResult::Rejected { why, device });
    };
    let denied = |state| {
        let owner = qualified_device(&certificate.tenant, &certificate.device);
        Some(CertificateLookupResult::Denied(state, owner))
    };
    match effective {
        v1::State::Unspecified => None,
        v1::State::Suspended if response.awaits_approval => Some(CertificateLookupResult::AwaitsApproval {
            tenant: certificate.tenant.parse().ok()?,
            device: certificate.device.parse().ok()?,
            id: certificate.id.parse().ok()?,
        }),
        v1::State::Suspended => denied(State::Suspended),
        v1::State::Revoked => denied(State::Revoked),
        v1::State::Deleted => denied(State::Deleted),
        v1::State::Inactive | v1::State::Active => {
            let tenant: TenantName = certificate.tenant.parse().ok()?;
            let device: DeviceName = certificate.device.parse().ok()?;
            let authority = match certificate.authority.as_str() {
                "" => None,
                name => Some(name.parse::<AuthorityName>().ok()?),
            };
            let not_before = Millis(certificate.not_before_ms);
            let not_after = Millis(certificate.not_after_ms);
            let chain = Some(Arc::new(chain(&certificate.der, &response.path?, shared)?));
            let credential = TransportCredential::Certificate {
                fingerprint,
                twin: None,
                authority,
                chain,
                position: None,
                not_before,
                not_after,
            };
            let device = Some(device);
            Some(CertificateLookupResult::Registered(Principal { tenant, device, credential, secret: None }))
        }
    }
}

fn qualified_device(tenant: &str, name: &str) -> Option<QualifiedDevice> {
    Some(QualifiedDevice { tenant: tenant.parse().ok()?, name: name.parse().ok()? })
}

fn chain(
    leaf: &[u8],
    path: &v1::look_up_response::Path,
    shared: &IntermediateCache,
) -> Option<CertificateChain> {
    let intermediate = |der: &[u8]| {
        let fingerprint = Fingerprint::of(der);
        shared.find(&fingerprint).or_else(|| {
            let certificate = Arc::new(PathCertificate::new(der)?);
            shared.insert(fingerprint, Arc::clone(&certificate));
            Some(certificate)
        })
    };
    Some(CertificateChain {
        intermediates: path.intermediates.iter().map(|der| intermediate(der)).collect::<Option<_>>()?,
        authorities: path.authorities.iter().map(|name| name.parse().ok()).collect::<Option<_>>()?,
        registered: Revision(path.registered_revision),
        ..CertificateChain::of_leaf(leaf)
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
        let certificate = Some(certificate);
        let effective = state.into();
        v1::LookUpResponse {
            certificate,
            effective,
            revision: 7,
            path: Some(Default::default()),
            ..Default::default()
        }
    }

    #[test]
    fn responses_are_decoded() {
        let decode = |fingerprint, response| decode(fingerprint, response, &SharedCache::new(1));
        let Some(CertificateLookupResult::Registered(principal)) = decode(ONE, response(v1::State::Inactive))
        else {
            panic!("an inactive certificate authenticates");
        };
        assert_eq!(principal.tenant.as_ref(), "t");
        let chain = Some(Arc::new(CertificateChain::default()));
        let not_before = Millis(0);
        let not_after = Millis(9);
        assert_eq!(
            principal.credential,
            TransportCredential::Certificate {
                fingerprint: ONE,
                twin: None,
                authority: None,
                chain,
                position: None,
                not_before,
                not_after
            }
        );
        let suspended = decode(ONE, response(v1::State::Suspended));
        assert!(matches!(suspended, Some(CertificateLookupResult::Denied(State::Suspended, Some(_)))));
        assert_eq!(decode(ONE, v1::LookUpResponse::default()), Some(CertificateLookupResult::Unknown));
        let (cause, summary) = NotTaken::NotRegistered.cause();
        let cause = v1::Cause::with_summary(cause, summary);
        let refused = v1::LookUpResponse {
            refusal: "no; because".into(),
            typed_cause: Some(cause.clone()),
            ..Default::default()
        };
        let why = Box::new(Explanation::from_replica(&cause, "no; because".into()));
        assert_eq!(decode(ONE, refused), Some(CertificateLookupResult::Rejected { why, device: None }));
        let mut waiting = v1::LookUpResponse { awaits_approval: true, ..response(v1::State::Suspended) };
        assert_eq!(decode(ONE, waiting.clone()), None, "the certificate has no id");
        waiting.certificate.as_mut().expect("a certificate").id = "07".repeat(16);
        assert!(matches!(decode(ONE, waiting.clone()), Some(CertificateLookupResult::AwaitsApproval { .. })));
        waiting.effective = v1::State::Revoked.into();
        assert!(matches!(decode(ONE, waiting), Some(CertificateLookupResult::Denied(State::Revoked, _))));
        assert_eq!(decode(ONE, response(v1::State::Unspecified)), None);
    }

    #[test]
    fn results_are_cached_until_they_expire() {
        let cached = LookupCache::new(100);
        cached.insert(ONE, Share::of("a"), CertificateLookupResult::Unknown, 7, 0);
        assert_eq!(cached.find(&ONE, 6), Some(CertificateLookupResult::Unknown));
        assert_eq!(cached.find(&ONE, 7), None);
        cached.insert(ONE, Share::of("a"), CertificateLookupResult::Denied(State::Revoked, None), 9, 0);
        assert_eq!(cached.find(&ONE, 8), Some(CertificateLookupResult::Denied(State::Revoked, None)));
    }

    #[test]
    fn an_event_invalidates_cached_and_in_flight_lookups() {
        let cached = LookupCache::new(100);
        cached.insert(ONE, Share::of("a"), CertificateLookupResult::Unknown, 9, cached.generation(&ONE));
        cached.invalidate(&ONE);
        assert_eq!(cached.find(&ONE, 1), None);
        let generation = cached.generation(&ONE);
        cached.invalidate(&ONE);
        cached.insert(ONE, Share::of("a"), CertificateLookupResult::Unknown, 9, generation);
        assert_eq!(cached.find(&ONE, 1), None);
        let generation = cached.generation(&ONE);
        cached.invalidate_all();
        cached.insert(ONE, Share::of("a"), CertificateLookupResult::Unknown, 9, generation);
        assert_eq!(cached.find(&ONE, 1), None);
    }

    #[test]
    fn a_device_that_retries_forever_is_rarely_looked_up() {
        let cached = LookupCache::new(100);
        let mut lookups = Vec::new();
        for second in 0..1_000 {
            if second == 990 {
                cached.invalidate(&ONE);
            }
            if cached.find(&ONE, second * 1_000).is_none() {
                cached.insert_negative(
                    ONE,
                    Share::of("a"),
                    CertificateLookupResult::Unknown,
                    second * 1_000,
                    cached.generation(&ONE),
                );
                lookups.push(second);
            }
        }
        assert_eq!(lookups, [0, 5, 15, 35, 75, 155, 315, 615, 915, 990, 995]);
    }

    #[tokio::test]
    async fn the_jwts_that_wait_for_a_slow_issuer_leave_room_for_another_tenant() {
        crate::pool::tests::assert_shared(&crate::node::tests::shared_node().access.lookups.key_refreshes, 1);
    }
}
