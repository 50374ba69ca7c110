//! Verifies the passwords in CONNECT on separate threads, because hashing one takes about as long as handling
//! a thousand messages.
//!
//! Tenants get equal shares of the time of these low-priority threads. Verified passwords are cached as an HMAC under a
//! per-process key, so a device that reconnects with the same password skips the iterated hash. The view is
//! still checked each time, in case the password has been denied.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, SHA512, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256, PBKDF2_HMAC_SHA512};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use revoq_credentials::{Fingerprint, MosquittoAlgorithm, MosquittoHash, ScramVerifier, Verifier};
use revoq_overload::{Bottleneck, FairQueue, Place, Share};
use tokio::sync::oneshot;

use super::guesses::{GuessThrottle, LoginClient, PasswordVerdict};
use super::hashing_budget::HashingBudget;
use super::replaced::ReplacedPasswords;
use crate::cache::SharedCache;
use crate::clock;
use crate::lookup::StoredPassword;
use crate::overload::LoadShedder;

/// bcrypt ignores the rest of a password.
const BCRYPT_BYTES_MAX: usize = 72;
/// Longer than any password that can be set. It bounds the normalization on connection threads.
const NORMALIZED_BYTES_MAX: usize = 4_096;
/// The nice value of the verifier threads. They use the CPU time that connection threads leave idle, and
/// about a quarter under full load.
const NICENESS: i32 = 5;
/// A hash with more iterations costs far more than a TLS handshake.
const QUICK_ITERATIONS_MAX: u32 = 20_000;

/// Verifies passwords, and throttles clients that guess them.
pub(crate) struct PasswordVerifier {
    shared: Arc<PasswordVerifierState>,
    shedder: Arc<LoadShedder>,
    pub(crate) replaced: ReplacedPasswords,
}

struct PasswordVerifierState {
    queue: Mutex<VerificationQueue>,
    arrived: Condvar,
    budget: HashingBudget,
    /// By the password's fingerprint.
    proven: SharedCache<ProvenPassword>,
    key: hmac::Key,
    guesses: GuessThrottle,
}

/// The HMACs of a verified password.
#[derive(Clone, Copy)]
struct ProvenPassword {
    exact: [u8; 32],
    /// See [`significant_part`].
    significant: [u8; 32],
}

/// The requests that are waiting for a verifier thread.
#[derive(Default)]
struct VerificationQueue {
    requests: FairQueue<VerificationRequest>,
    /// Set when the verifier is dropped, to make the threads exit.
    is_closed: bool,
}

struct VerificationRequest {
    share: Share,
    fingerprint: Fingerprint,
    verifier: Verifier,
    password: Bytes,
    client: LoginClient,
    reply: oneshot::Sender<PasswordVerdict>,
}

/// A place in the queue, which is given up on drop.
struct QueuedPassword<'a> {
    verifier: &'a PasswordVerifier,
    place: Place,
}

impl PasswordVerifier {
    /// Starts `threads` threads, at least one. Up to `proven_max` verified passwords are cached, and
    /// imported hashes share `hashing_bytes_max` bytes of memory.
    pub(crate) fn new(
        proven_max: usize,
        threads: usize,
        hashing_bytes_max: usize,
        shedder: Arc<LoadShedder>,
    ) -> PasswordVerifier {
        let key = hmac::Key::new(HMAC_SHA256, &rand::random::<[u8; 32]>());
        let shared = Arc::new(PasswordVerifierState {
            queue: Mutex::default(),
            arrived: Condvar::new(),
            budget: HashingBudget::new(hashing_bytes_max),
            proven: SharedCache::new(proven_max),
            key,
            guesses: GuessThrottle::new(proven_max),
        });
        for number in 0..threads.max(1) {
            let shared = shared.clone();
            let worker = thread::Builder::new().name(format!("passwords-{number}"));
            // Log an error, because no password can be verified without a thread.
            if let Err(error) = worker.spawn(move || shared.work()) {
                tracing::error!(%error, "cannot start a thread to verify passwords");
            }
        }
        PasswordVerifier { shared, shedder, replaced: ReplacedPasswords::new() }
    }

    /// Verifies a password. Wrong passwords are counted against `client`.
    pub(crate) async fn check(
        &self,
        stored: &StoredPassword,
        password: &Bytes,
        client: LoginClient,
    ) -> PasswordVerdict {
        let fingerprint = stored.fingerprint;
        let verifier = &stored.verifier;
        let tag = self.shared.tag(password);
        if let Some(is_correct) = self.shared.compare_with_cache(&fingerprint, verifier, password, &tag) {
            return self.guesses().attempt(
                &client,
                fingerprint,
                Some(shorten(tag)),
                clock::now().boot,
                || is_correct,
            );
        }
        let (reply, response) = oneshot::channel();
        let share = Share::of(&stored.tenant);
        let request = VerificationRequest {
            share,
            fingerprint,
            verifier: verifier.clone(),
            password: password.clone(),
            client,
            reply,
        };
        let place = self.shared.queue.lock().requests.push(clock::now().boot, share, request);
        let _waiting =
            (QueuedPassword { verifier: self, place }, is_quick(verifier).then(|| self.shedder.count_hash()));
        self.shared.arrived.notify_one();
        response.await.unwrap_or_else(|_| {
            self.shedder.shed(Bottleneck::Credentials).inc();
            PasswordVerdict::Busy
        })
    }

    /// Returns the previous password of a username, if `client` is to be challenged for it instead of `current`.
    /// A client whose identifier changes with every attempt can try `current` once the address has had no wrong
    /// password for twice the longest penalty.
    pub(crate) fn previous_to_check(
        &self,
        client: &LoginClient,
        username: Fingerprint,
        current: Fingerprint,
        now: u64,
    ) -> Option<ScramVerifier> {
        let is_exhausted = self.guesses().is_exhausted(client, current, now);
        self.replaced.previous(client, username, current).filter(|_| is_exhausted)
    }

    /// The number of passwords that wait for a thread.
    pub(crate) fn waiting(&self) -> usize {
        self.shared.queue.lock().requests.len()
    }

    /// The throttle, which SCRAM exchanges share.
    pub(crate) fn guesses(&self) -> &GuessThrottle {
        &self.shared.guesses
    }
}

impl Drop for PasswordVerifier {
    fn drop(&mut self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.arrived.notify_all();
    }
}

impl Drop for QueuedPassword<'_> {
    fn drop(&mut self) {
        if self.verifier.shared.queue.lock().requests.leave(clock::now().boot, self.place) {
            self.verifier.shedder.shed(Bottleneck::Credentials).inc();
        }
    }
}

impl PasswordVerifierState {
    fn work(&self) {
        lower_priority();
        while let Some((share, request)) = self.next() {
            let started = Instant::now();
            let verdict = self.verify(&request, clock::now().boot);
            self.queue
                .lock()
                .requests
                .charge(share, started.elapsed().as_micros().try_into().unwrap_or_default());
            // The client may have disconnected during verification.
            let _ = request.reply.send(verdict);
        }
    }

    /// Waits for the next request, and drops those beyond the queue's limits. Returns `None` once the queue is
    /// closed and empty.
    fn next(&self) -> Option<(Share, VerificationRequest)> {
        let mut queue = self.queue.lock();
        loop {
            let now = clock::now().boot;
            queue.requests.record_progress(now);
            while queue.requests.pop_excess(now).is_some() {}
            if let Some(next) = queue.requests.pop(now) {
                return Some(next);
            }
            if queue.is_closed {
                return None;
            }
            self.arrived.wait(&mut queue);
        }
    }

    fn verify(&self, request: &VerificationRequest, now: u64) -> PasswordVerdict {
        let VerificationRequest { fingerprint, verifier, password, client, .. } = request;
        let exact = self.tag(password);
        self.guesses.attempt(client, *fingerprint, Some(shorten(exact)), now, || {
            // Another connection may have verified the password in the meantime.
            self.compare_with_cache(fingerprint, verifier, password, &exact).unwrap_or_else(|| {
                let is_correct = is_correct(verifier, password, &self.budget);
                if is_correct {
                    let significant = self.tag(&significant_part(verifier, password));
                    self.proven.insert_for(
                        request.share,
                        *fingerprint,
                        ProvenPassword { exact, significant },
                    );
                }
                is_correct
            })
        })
    }

    /// Whether a password with the HMAC `tag` is correct, or `None` if only its hash can tell.
    ///
    /// Wrong passwords are decided here too. If they waited for a thread, a client could send many at once,
    /// and the right one would be accepted before the others were counted.
    fn compare_with_cache(
        &self,
        fingerprint: &Fingerprint,
        verifier: &Verifier,
        password: &[u8],
        tag: &[u8; 32],
    ) -> Option<bool> {
        let proven = self.proven.find(fingerprint)?;
        // Always computed, so that a blocked client cannot tell the right password by the response time.
        let significant = self.tag(&significant_part(verifier, password));
        let is_similar = verify_slices_are_equal(&proven.significant, &significant).is_ok();
        let is_same = verify_slices_are_equal(&proven.exact, tag).is_ok();
        (is_same == is_similar).then_some(is_same)
    }

    fn tag(&self, password: &[u8]) -> [u8; 32] {
        let mut tag = [0; 32];
        tag.copy_from_slice(hmac::sign(&self.key, password).as_ref());
        tag
    }
}

fn shorten(tag: [u8; 32]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|index| tag[index]))
}

/// Returns what the accepted spellings of a password have in common: SCRAM normalizes it, bcrypt truncates it,
/// and PBKDF2 pads it with zeros.
fn significant_part(verifier: &Verifier, password: &[u8]) -> Vec<u8> {
    if let Verifier::Scram(_) = verifier {
        let text = std::str::from_utf8(password).ok().filter(|text| text.len() <= NORMALIZED_BYTES_MAX);
        return text.and_then(|text| stringprep::saslprep(text).ok()).unwrap_or_default().as_bytes().to_vec();
    }
    password.iter().copied().take(BCRYPT_BYTES_MAX).take_while(|byte| *byte != 0).collect()
}

/// Lowers the priority of the current thread. On Linux, priorities are per thread.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS) {
        tracing::debug!(%error, "cannot lower the priority of password verification");
    }
}

fn is_quick(verifier: &Verifier) -> bool {
    match verifier {
        Verifier::Scram(scram) => scram.iterations() <= QUICK_ITERATIONS_MAX,
        Verifier::Mosquitto(hash) => hash.iterations() <= QUICK_ITERATIONS_MAX,
        Verifier::Imported(_) => false,
    }
}

fn is_correct(verifier: &Verifier, password: &[u8], budget: &HashingBudget) -> bool {
    match verifier {
        Verifier::Scram(scram) => matches_scram(scram, password),
        Verifier::Mosquitto(hash) => matches_mosquitto(hash, password),
        Verifier::Imported(hash) => budget.run(hash.memory_kib(), || hash.matches(password)),
    }
}

/// Checks that the password's `StoredKey` equals the stored one (RFC 5802 section 3).
fn matches_scram(scram: &ScramVerifier, password: &[u8]) -> bool {
    let text = std::str::from_utf8(password).ok();
    let (Some(Ok(prepared)), Some(iterations)) =
        (text.map(stringprep::saslprep), NonZeroU32::new(scram.iterations()))
    else {
        return false;
    };
    let mut salted = [0; 32];
    pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations, scram.salt(), prepared.as_bytes(), &mut salted);
    let client_key = hmac::sign(&hmac::Key::new(HMAC_SHA256, &salted), b"Client Key");
    verify_slices_are_equal(digest(&SHA256, client_key.as_ref()).as_ref(), scram.stored_key()).is_ok()
}

fn matches_mosquitto(stored: &MosquittoHash, password: &[u8]) -> bool {
    let mut hash = [0; 64];
    match (stored.algorithm(), NonZeroU32::new(stored.iterations())) {
        (MosquittoAlgorithm::Sha512, _) => {
            hash.copy_from_slice(digest(&SHA512, &[password, stored.salt()].concat()).as_ref());
        }
        (MosquittoAlgorithm::Pbkdf2Sha512, Some(iterations)) => {
            pbkdf2::derive(PBKDF2_HMAC_SHA512, iterations, stored.salt(), password, &mut hash);
        }
        (MosquittoAlgorithm::Pbkdf2Sha512, None) => return false,
    }
    verify_slices_are_equal(&hash, stored.hash()).is_ok()
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    const PUMP: Fingerprint = Fingerprint([1; 32]);
    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    /// Returns the verifier of the password `pencil`, from RFC 7677 section 3.
    fn verifier() -> Verifier {
        let salt = b"\x5b\x6d\x99\x68\x9d\x12\x35\x8e\xec\xa0\x4b\x14\x12\x36\xfa\x81".to_vec();
        let digits = "586e5df283e6dceb5c3e791d8b8528ec191e664045ce971792e2e6b5bb13e2a6";
        let stored_key = hex::FromHex::from_hex(digits).expect("hexadecimal");
        Verifier::new(salt, 4_096, stored_key, [0; 32]).expect("in range")
    }

    fn stored() -> StoredPassword {
        let tenant = Default::default();
        let device = "pump".parse().expect("a name");
        StoredPassword { tenant, device, fingerprint: PUMP, verifier: verifier(), client_id: None }
    }

    fn with_threads(threads: usize) -> PasswordVerifier {
        PasswordVerifier::new(
            10,
            threads,
            1024,
            LoadShedder::new(crate::scheduler::Scheduler::new(), 1, Default::default()),
        )
    }

    fn at(network: IpAddr) -> LoginClient {
        LoginClient { network, client_id: None }
    }

    async fn check(passwords: &PasswordVerifier, password: &'static str, network: IpAddr) -> PasswordVerdict {
        passwords.check(&stored(), &Bytes::from(password), at(network)).await
    }

    #[tokio::test]
    async fn only_the_correct_password_is_accepted() {
        let passwords = with_threads(2);
        assert_eq!(check(&passwords, "pencil", HERE).await, PasswordVerdict::Correct);
        assert_eq!(
            check(&passwords, "pen\u{ad}cil", HERE).await,
            PasswordVerdict::Correct,
            "normalized by SASLprep"
        );
        for wrong in ["", "Pencil", "pencil "] {
            assert_eq!(check(&passwords, wrong, HERE).await, PasswordVerdict::Wrong, "{wrong:?}");
        }
        let invalid = Bytes::from_static(b"\xff");
        assert_eq!(passwords.check(&stored(), &invalid, at(HERE)).await, PasswordVerdict::Wrong);
    }

    #[test]
    fn only_the_guessing_address_is_throttled() {
        let passwords = with_threads(1);
        let elsewhere = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
        let verify = |password: &'static str, network| {
            let password = Bytes::from(password);
            let reply = oneshot::channel().0;
            let request = VerificationRequest {
                share: Share::of("a"),
                fingerprint: PUMP,
                verifier: verifier(),
                password,
                client: at(network),
                reply,
            };
            passwords.shared.verify(&request, 1)
        };
        for guess in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(verify(guess, HERE), PasswordVerdict::Wrong);
        }
        assert_eq!(verify("pencil", HERE), PasswordVerdict::Throttled(Duration::from_secs(1)));
        assert_eq!(verify("pencil", elsewhere), PasswordVerdict::Correct, "another address");
        assert!(matches!(verify("pencil", HERE), PasswordVerdict::Throttled(_)), "although it is cached");
    }

    #[tokio::test]
    async fn guesses_at_a_cached_password_are_counted_without_waiting() {
        let passwords = with_threads(1);
        assert_eq!(check(&passwords, "pencil", HERE).await, PasswordVerdict::Correct);
        assert_eq!(check(&passwords, "pen", HERE).now_or_never(), Some(PasswordVerdict::Wrong));
    }

    #[tokio::test]
    async fn devices_that_retry_old_passwords_do_not_lock_out_the_new_one() {
        let passwords = with_threads(2);
        for old in ["old", "older"].into_iter().cycle().take(100) {
            assert_eq!(check(&passwords, old, HERE).await, PasswordVerdict::Wrong);
        }
        assert_eq!(check(&passwords, "pencil", HERE).await, PasswordVerdict::Correct);
    }

    #[tokio::test]
    async fn abandoned_and_excess_passwords_are_not_hashed() {
        let passwords = with_threads(1);
        let stored = stored();
        let pencil = Bytes::from("pencil");
        // The thread exits, and the test takes its place.
        passwords.shared.queue.lock().is_closed = true;
        while Arc::strong_count(&passwords.shared) > 1 {
            passwords.shared.arrived.notify_one();
            thread::yield_now();
        }
        let check = |_| passwords.check(&stored, &pencil, at(HERE)).boxed();
        let mut waiting: Vec<_> = (0..=revoq_overload::WAITING_MAX).map(check).collect();
        assert!(waiting.iter_mut().all(|check| check.now_or_never().is_none()));
        assert_eq!(passwords.waiting(), waiting.len());
        let _served = passwords.shared.next().expect("a request");
        assert_eq!(waiting.swap_remove(0).await, PasswordVerdict::Busy);
        assert_eq!(passwords.shedder.shed(Bottleneck::Credentials).get(), 1);
        drop(waiting);
        assert!(passwords.shared.next().is_none());
    }
}
