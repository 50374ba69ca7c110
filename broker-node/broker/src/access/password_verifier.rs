//! Verifies the passwords in CONNECT on separate threads, because hashing one takes about as long as handling
//! a thousand messages.
//!
//! A few low-priority threads process the requests in order. Verified passwords are cached as an HMAC under a
//! per-process key, so a device that reconnects with the same password skips the iterated hash. The view is
//! still checked each time, in case the password has been denied.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, SHA512, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use aws_lc_rs::pbkdf2::{self, PBKDF2_HMAC_SHA256, PBKDF2_HMAC_SHA512};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use revoq_credentials::{Fingerprint, MosquittoAlgorithm, MosquittoHash, ScramVerifier, Verifier};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::hashing_budget::HashingBudget;
use super::replaced_passwords::{ReplacedPasswords, ScramClient};
use crate::cache::SharedCache;
use crate::clock;

/// The number of wrong passwords that one address may send for one username without a penalty. After that,
/// each wrong password blocks further attempts for twice as long as the previous wrong password did.
const FREE_ATTEMPTS: u32 = 5;
/// The first and the maximum penalty, in milliseconds.
const PENALTY_MS: u64 = 1_000;
const PENALTY_MS_MAX: u64 = 60_000;
/// The count of wrong passwords is reset after this many milliseconds without a wrong password.
const RESET_AFTER_MS: u64 = 600_000;
/// The number of distinct wrong passwords that are recognized when they are repeated.
const RECENT_WRONG_MAX: usize = 4;
/// The maximum number of address and username pairs whose wrong passwords are counted.
const GUESSERS_MAX: usize = 65_536;
/// The nice value of the verifier threads. They use the CPU time that connection threads leave idle, and
/// about a tenth under full load.
const NICENESS: i32 = 10;

/// The result of verifying a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PasswordVerdict {
    Correct,
    Wrong,
    /// The password was not checked, because too many were wrong. The client may retry after this time.
    Throttled(Duration),
    /// The password was not checked, because too many imported hashes are waiting.
    Busy,
}

/// Verifies passwords, and throttles clients that guess them.
pub(crate) struct PasswordVerifier {
    shared: Arc<PasswordVerifierState>,
    budget: HashingBudget,
    pub(crate) replaced: ReplacedPasswords,
}

struct PasswordVerifierState {
    queue: Mutex<VerificationQueue>,
    arrived: Condvar,
    /// The HMAC of each verified password, by the password's fingerprint. `None` if it was verified by SCRAM,
    /// which does not reveal the password.
    proven: SharedCache<Option<[u8; 32]>>,
    key: hmac::Key,
    guesses: SharedCache<FailedPasswordAttempts, (IpAddr, Fingerprint)>,
}

/// The requests that are waiting for a verifier thread.
#[derive(Default)]
struct VerificationQueue {
    requests: VecDeque<VerificationRequest>,
    /// Set when the verifier is dropped, to make the threads exit.
    is_closed: bool,
}

struct VerificationRequest {
    fingerprint: Fingerprint,
    verifier: Verifier,
    password: Bytes,
    network: IpAddr,
    reply: oneshot::Sender<PasswordVerdict>,
    /// Held until the hash is computed, even if the client has disconnected.
    _reservation: Option<OwnedSemaphorePermit>,
}

/// Wrong passwords from one address for one username.
#[derive(Clone, Copy, Default)]
struct FailedPasswordAttempts {
    count: u32,
    /// The time of the last wrong password, in milliseconds since boot.
    last: u64,
    blocked_until: u64,
    /// Keyed hashes of the latest wrong passwords, newest first. A repeat of one of these passwords does not
    /// count as another guess. A device that retries an old password therefore does not lock out other
    /// devices with the same address and username.
    wrong: [u64; RECENT_WRONG_MAX],
}

impl PasswordVerifier {
    /// Starts `threads` threads, at least one. Up to `proven_max` verified passwords are cached, and
    /// imported hashes share `hashing_bytes_max` bytes of memory.
    pub(crate) fn new(proven_max: usize, threads: usize, hashing_bytes_max: usize) -> PasswordVerifier {
        let key = hmac::Key::new(HMAC_SHA256, &rand::random::<[u8; 32]>());
        let shared = Arc::new(PasswordVerifierState {
            queue: Mutex::default(),
            arrived: Condvar::new(),
            proven: SharedCache::new(proven_max),
            key,
            guesses: SharedCache::new(GUESSERS_MAX),
        });
        for number in 0..threads.max(1) {
            let shared = shared.clone();
            let worker = thread::Builder::new().name(format!("passwords-{number}"));
            // Log an error, because no password can be verified without a thread.
            if let Err(error) = worker.spawn(move || shared.work()) {
                tracing::error!(%error, "cannot start a thread to verify passwords");
            }
        }
        let budget = HashingBudget::new(hashing_bytes_max, threads);
        PasswordVerifier { shared, budget, replaced: ReplacedPasswords::new() }
    }

    /// Verifies a password. Wrong passwords are counted against `network`.
    pub(crate) async fn check(
        &self,
        fingerprint: Fingerprint,
        verifier: &Verifier,
        password: &Bytes,
        network: IpAddr,
    ) -> PasswordVerdict {
        if self.shared.is_proven(&fingerprint, password) {
            return PasswordVerdict::Correct;
        }
        let reservation = match verifier {
            Verifier::Imported(hash) => match self.budget.reserve(hash.memory_kib()).await {
                None => return PasswordVerdict::Busy,
                reserved => reserved,
            },
            Verifier::Scram(_) | Verifier::Mosquitto(_) => None,
        };
        let (reply, response) = oneshot::channel();
        let request = VerificationRequest {
            fingerprint,
            verifier: verifier.clone(),
            password: password.clone(),
            network,
            reply,
            _reservation: reservation,
        };
        self.shared.queue.lock().requests.push_back(request);
        self.shared.arrived.notify_one();
        // The threads run for as long as the verifier exists.
        response.await.unwrap_or(PasswordVerdict::Wrong)
    }

    /// Returns the previous password of a username, if `client` is to be challenged for it instead of `current`.
    /// A client whose identifier changes with every attempt can try `current` once the address has had no wrong
    /// password for twice the longest penalty.
    pub(crate) fn previous_to_check(
        &self,
        client: &ScramClient,
        username: Fingerprint,
        current: Fingerprint,
        now: u64,
    ) -> Option<ScramVerifier> {
        let failed = self.shared.guesses.find(&(client.network, current))?;
        let is_throttled = failed.count >= FREE_ATTEMPTS && now < failed.last + 2 * PENALTY_MS_MAX;
        self.replaced.previous(client, username, current).filter(|_| is_throttled)
    }

    /// Applies the same throttling to the outcome of a SCRAM exchange. `now` is boot time.
    pub(crate) fn record_scram_result(
        &self,
        fingerprint: Fingerprint,
        is_proved: bool,
        network: IpAddr,
        now: u64,
    ) -> PasswordVerdict {
        let PasswordVerifierState { proven, .. } = &*self.shared;
        if is_proved && proven.find(&fingerprint).is_some() {
            return PasswordVerdict::Correct;
        }
        let verdict = self.shared.guess((network, fingerprint), now, None, || is_proved);
        if verdict == PasswordVerdict::Correct {
            proven.insert(fingerprint, None);
        }
        verdict
    }
}

impl Drop for PasswordVerifier {
    fn drop(&mut self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.arrived.notify_all();
    }
}

impl PasswordVerifierState {
    fn work(&self) {
        lower_priority();
        while let Some(request) = self.next() {
            // The client may have disconnected while the request was queued.
            if !request.reply.is_closed() {
                let verdict = self.verify(&request, clock::now().boot);
                // The client may also have disconnected during verification.
                let _ = request.reply.send(verdict);
            }
        }
    }

    /// Waits for the next request. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<VerificationRequest> {
        let mut queue = self.queue.lock();
        loop {
            if let Some(request) = queue.requests.pop_front() {
                return Some(request);
            }
            if queue.is_closed {
                return None;
            }
            self.arrived.wait(&mut queue);
        }
    }

    fn verify(&self, request: &VerificationRequest, now: u64) -> PasswordVerdict {
        let VerificationRequest { fingerprint, verifier, password, network, .. } = request;
        // Another connection of the device may have verified the same password in the meantime.
        if self.is_proven(fingerprint, password) {
            return PasswordVerdict::Correct;
        }
        let (pair, tag) = ((*network, *fingerprint), self.tag(password));
        let short = u64::from_be_bytes(std::array::from_fn(|index| tag[index]));
        if self.guesses.find(&pair).is_some_and(|guesses| guesses.wrong.contains(&short)) {
            return PasswordVerdict::Wrong;
        }
        let verdict = self.guess(pair, now, Some(short), || is_correct(verifier, password));
        if verdict == PasswordVerdict::Correct {
            self.proven.insert(*fingerprint, Some(tag));
        }
        verdict
    }

    /// Checks a password unless the address is blocked, and counts it if it is wrong. `tag` identifies the
    /// password, if the client sent it.
    fn guess(
        &self,
        pair: (IpAddr, Fingerprint),
        now: u64,
        tag: Option<u64>,
        is_correct: impl FnOnce() -> bool,
    ) -> PasswordVerdict {
        let guesses = self.guesses.find(&pair).unwrap_or_default();
        if now < guesses.blocked_until {
            return PasswordVerdict::Throttled(Duration::from_millis(guesses.blocked_until - now));
        }
        if is_correct() {
            return PasswordVerdict::Correct;
        }
        self.guesses.update(pair, |guesses| guesses.add(now, tag));
        PasswordVerdict::Wrong
    }

    fn is_proven(&self, fingerprint: &Fingerprint, password: &[u8]) -> bool {
        let proven = self.proven.find(fingerprint).flatten();
        proven.is_some_and(|tag| verify_slices_are_equal(&tag, &self.tag(password)).is_ok())
    }

    fn tag(&self, password: &[u8]) -> [u8; 32] {
        let mut tag = [0; 32];
        tag.copy_from_slice(hmac::sign(&self.key, password).as_ref());
        tag
    }
}

impl FailedPasswordAttempts {
    fn add(&mut self, now: u64, tag: Option<u64>) {
        if now.saturating_sub(self.last) > RESET_AFTER_MS {
            *self = FailedPasswordAttempts::default();
        }
        if let Some(tag) = tag {
            // Another thread may have checked the same password at the same time.
            if self.wrong.contains(&tag) {
                return;
            }
            self.wrong.rotate_right(1);
            self.wrong[0] = tag;
        }
        self.count = self.count.saturating_add(1);
        self.last = now;
        if self.count > FREE_ATTEMPTS {
            let doubled = PENALTY_MS.saturating_mul(1 << (self.count - FREE_ATTEMPTS - 1).min(16));
            self.blocked_until = now + doubled.min(PENALTY_MS_MAX);
        }
    }
}

/// Lowers the priority of the current thread. On Linux, priorities are per thread.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS) {
        tracing::debug!(%error, "cannot lower the priority of password verification");
    }
}

fn is_correct(verifier: &Verifier, password: &[u8]) -> bool {
    match verifier {
        Verifier::Scram(scram) => matches_scram(scram, password),
        Verifier::Mosquitto(hash) => matches_mosquitto(hash, password),
        Verifier::Imported(hash) => hash.matches(password),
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

    async fn check(passwords: &PasswordVerifier, password: &'static str, network: IpAddr) -> PasswordVerdict {
        passwords.check(PUMP, &verifier(), &Bytes::from(password), network).await
    }

    #[tokio::test]
    async fn only_the_correct_password_is_accepted() {
        let passwords = PasswordVerifier::new(10, 2, 1024);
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
        assert_eq!(passwords.check(PUMP, &verifier(), &invalid, HERE).await, PasswordVerdict::Wrong);
    }

    #[tokio::test(start_paused = true)]
    async fn an_exhausted_budget_rejects_only_imported_hashes() {
        let passwords = PasswordVerifier::new(10, 1, 1024);
        let imported = Verifier::Imported(format!("$2b$04${}", ".".repeat(53)).parse().expect("a hash"));
        let running = passwords.budget.reserve(0).await;
        assert_eq!(passwords.check(PUMP, &imported, &Bytes::new(), HERE).await, PasswordVerdict::Busy);
        assert_eq!(check(&passwords, "pencil", HERE).await, PasswordVerdict::Correct);
        drop(running);
        assert_eq!(passwords.check(PUMP, &imported, &Bytes::new(), HERE).await, PasswordVerdict::Wrong);
    }

    #[test]
    fn only_the_guessing_address_is_throttled() {
        let passwords = PasswordVerifier::new(10, 1, 1024);
        let elsewhere = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
        let verify = |password: &'static str, network| {
            let (password, reply) = (Bytes::from(password), oneshot::channel().0);
            let request = VerificationRequest {
                fingerprint: PUMP,
                verifier: verifier(),
                password,
                network,
                reply,
                _reservation: None,
            };
            passwords.shared.verify(&request, 1)
        };
        for guess in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(verify(guess, HERE), PasswordVerdict::Wrong);
        }
        assert_eq!(verify("pencil", HERE), PasswordVerdict::Throttled(Duration::from_secs(1)));
        assert_eq!(verify("pencil", elsewhere), PasswordVerdict::Correct, "another address");
        assert_eq!(verify("pencil", HERE), PasswordVerdict::Correct, "the password is cached");
    }

    #[tokio::test]
    async fn devices_that_retry_old_passwords_do_not_lock_out_the_new_one() {
        let passwords = PasswordVerifier::new(10, 2, 1024);
        for old in ["old", "older"].into_iter().cycle().take(100) {
            assert_eq!(check(&passwords, old, HERE).await, PasswordVerdict::Wrong);
        }
        assert_eq!(check(&passwords, "pencil", HERE).await, PasswordVerdict::Correct);
    }

    #[tokio::test]
    async fn wrong_scram_proofs_count_as_wrong_passwords() {
        let passwords = PasswordVerifier::new(10, 1, 1024);
        let record = |is_proved, now| passwords.record_scram_result(PUMP, is_proved, HERE, now);
        let now = clock::now().boot;
        for _ in 0..FREE_ATTEMPTS {
            assert_eq!(record(false, now), PasswordVerdict::Wrong);
        }
        assert_eq!(check(&passwords, "wrong", HERE).await, PasswordVerdict::Wrong);
        assert!(matches!(record(true, now), PasswordVerdict::Throttled(_)), "the password is not cached");
        let later = now + RESET_AFTER_MS / 2;
        assert_eq!(record(true, later), PasswordVerdict::Correct);
        assert_eq!(record(false, later), PasswordVerdict::Wrong);
        assert!(matches!(record(false, later), PasswordVerdict::Throttled(_)));
        assert_eq!(record(true, later), PasswordVerdict::Correct, "the password is cached");
    }

    #[test]
    fn the_penalty_doubles_until_the_count_is_reset() {
        let mut guesses = FailedPasswordAttempts::default();
        let costs = |guesses: &mut FailedPasswordAttempts, now| {
            guesses.add(now, None);
            guesses.blocked_until.saturating_sub(now)
        };
        let first: Vec<_> = (0..8).map(|_| costs(&mut guesses, 1)).collect();
        assert_eq!(first, [0, 0, 0, 0, 0, 1_000, 2_000, 4_000]);
        assert_eq!((0..100).map(|_| costs(&mut guesses, 2)).max(), Some(PENALTY_MS_MAX));
        assert_eq!(costs(&mut guesses, 3 + RESET_AFTER_MS), 0);
    }
}
