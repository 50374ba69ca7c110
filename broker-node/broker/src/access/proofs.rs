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
use tokio::sync::oneshot;

use crate::cache::Cache;
use crate::clock;

/// The number of wrong passwords that one address may send for one username without a penalty. After that,
/// each wrong password blocks further attempts for twice as long as the previous one.
const FREE: u32 = 5;
/// The first and the maximum penalty, in milliseconds.
const PENALTY: u64 = 1_000;
const PENALTY_MAX: u64 = 60_000;
/// The count of wrong passwords is reset after this many milliseconds without one.
const FORGOTTEN: u64 = 600_000;
/// The number of distinct wrong passwords that are recognized when they are repeated.
const WRONG_KEPT: usize = 4;
/// The maximum number of address and username pairs whose wrong passwords are counted.
const GUESSERS_MAX: usize = 65_536;
/// The nice value of the verifier threads. They use the CPU time that connection threads leave idle, and
/// about a tenth under full load.
const NICENESS: i32 = 10;

/// The result of verifying a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    Right,
    Wrong,
    /// The password was not checked, because too many were wrong. The client may retry after this time.
    TooMany(Duration),
}

/// Verifies passwords, and throttles clients that guess them.
pub(crate) struct Proofs {
    shared: Arc<Shared>,
}

struct Shared {
    queue: Mutex<Queue>,
    arrived: Condvar,
    /// The HMAC of each verified password, by the password's fingerprint. `None` if it was verified by SCRAM,
    /// which does not reveal the password.
    proven: Cache<Option<[u8; 32]>>,
    key: hmac::Key,
    guesses: Cache<Guesses, (IpAddr, Fingerprint)>,
}

/// The requests that are waiting for a verifier thread.
#[derive(Default)]
struct Queue {
    questions: VecDeque<Question>,
    /// Set when the verifier is dropped, to make the threads exit.
    is_closed: bool,
}

struct Question {
    fingerprint: Fingerprint,
    verifier: Verifier,
    password: Bytes,
    network: IpAddr,
    answer: oneshot::Sender<Proof>,
}

/// Wrong passwords from one address for one username.
#[derive(Clone, Copy, Default)]
struct Guesses {
    count: u32,
    /// The time of the last wrong password, in milliseconds since boot.
    last: u64,
    blocked_until: u64,
    /// Keyed hashes of the latest wrong passwords, newest first. Repeating one is not another guess, so
    /// devices that retry an old password do not lock out those that share their address and login.
    wrong: [u64; WRONG_KEPT],
}

impl Proofs {
    /// Starts `threads` threads, at least one. Up to `proven_max` verified passwords are cached.
    pub(crate) fn new(proven_max: usize, threads: usize) -> Proofs {
        let key = hmac::Key::new(HMAC_SHA256, &rand::random::<[u8; 32]>());
        let shared = Arc::new(Shared {
            queue: Mutex::default(),
            arrived: Condvar::new(),
            proven: Cache::new(proven_max),
            key,
            guesses: Cache::new(GUESSERS_MAX),
        });
        for number in 0..threads.max(1) {
            let shared = shared.clone();
            let worker = thread::Builder::new().name(format!("passwords-{number}"));
            // Log an error, because no password can be verified without a thread.
            if let Err(error) = worker.spawn(move || shared.work()) {
                tracing::error!(%error, "cannot start a thread to verify passwords");
            }
        }
        Proofs { shared }
    }

    /// Verifies a password. Wrong passwords are counted against `network`.
    pub(crate) async fn check(
        &self,
        fingerprint: Fingerprint,
        verifier: &Verifier,
        password: &Bytes,
        network: IpAddr,
    ) -> Proof {
        if self.shared.is_proven(&fingerprint, password) {
            return Proof::Right;
        }
        let (answer, answered) = oneshot::channel();
        let question =
            Question { fingerprint, verifier: verifier.clone(), password: password.clone(), network, answer };
        self.shared.queue.lock().questions.push_back(question);
        self.shared.arrived.notify_one();
        // The threads run for as long as the verifier exists.
        answered.await.unwrap_or(Proof::Wrong)
    }

    /// Applies the same throttling to the outcome of a SCRAM exchange. `now` is boot time.
    pub(crate) fn judge(
        &self,
        fingerprint: Fingerprint,
        is_proved: bool,
        network: IpAddr,
        now: u64,
    ) -> Proof {
        let Shared { proven, .. } = &*self.shared;
        if is_proved && proven.find(&fingerprint).is_some() {
            return Proof::Right;
        }
        let proof = self.shared.guess((network, fingerprint), now, None, || is_proved);
        if proof == Proof::Right {
            proven.keep(fingerprint, None);
        }
        proof
    }
}

impl Drop for Proofs {
    fn drop(&mut self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.arrived.notify_all();
    }
}

impl Shared {
    fn work(&self) {
        yield_to_others();
        while let Some(question) = self.next() {
            // The client may have disconnected while the request was queued.
            if !question.answer.is_closed() {
                let proof = self.answer(&question, clock::now().boot);
                // The client may also have disconnected during verification.
                let _ = question.answer.send(proof);
            }
        }
    }

    /// Waits for the next request. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<Question> {
        let mut queue = self.queue.lock();
        loop {
            if let Some(question) = queue.questions.pop_front() {
                return Some(question);
            }
            if queue.is_closed {
                return None;
            }
            self.arrived.wait(&mut queue);
        }
    }

    fn answer(&self, question: &Question, now: u64) -> Proof {
        let Question { fingerprint, verifier, password, network, .. } = question;
        // Another connection of the device may have verified the same password in the meantime.
        if self.is_proven(fingerprint, password) {
            return Proof::Right;
        }
        let (pair, tag) = ((*network, *fingerprint), self.tag(password));
        let short = u64::from_be_bytes(std::array::from_fn(|index| tag[index]));
        if self.guesses.find(&pair).is_some_and(|guesses| guesses.wrong.contains(&short)) {
            return Proof::Wrong;
        }
        let proof = self.guess(pair, now, Some(short), || is_right(verifier, password));
        if proof == Proof::Right {
            self.proven.keep(*fingerprint, Some(tag));
        }
        proof
    }

    /// Checks a password unless the address is blocked, and counts it if it is wrong. `tag` identifies the
    /// password, if the client sent it.
    fn guess(
        &self,
        pair: (IpAddr, Fingerprint),
        now: u64,
        tag: Option<u64>,
        is_right: impl FnOnce() -> bool,
    ) -> Proof {
        let guesses = self.guesses.find(&pair).unwrap_or_default();
        if now < guesses.blocked_until {
            return Proof::TooMany(Duration::from_millis(guesses.blocked_until - now));
        }
        if is_right() {
            return Proof::Right;
        }
        self.guesses.update(pair, |guesses| guesses.add(now, tag));
        Proof::Wrong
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

impl Guesses {
    fn add(&mut self, now: u64, tag: Option<u64>) {
        if now.saturating_sub(self.last) > FORGOTTEN {
            *self = Guesses::default();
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
        if self.count > FREE {
            let doubled = PENALTY.saturating_mul(1 << (self.count - FREE - 1).min(16));
            self.blocked_until = now + doubled.min(PENALTY_MAX);
        }
    }
}

/// Lowers the priority of the current thread. On Linux, priorities are per thread.
fn yield_to_others() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICENESS) {
        tracing::debug!(%error, "cannot lower the priority of password verification");
    }
}

fn is_right(verifier: &Verifier, password: &[u8]) -> bool {
    match verifier {
        Verifier::Scram(scram) => is_right_for_scram(scram, password),
        Verifier::Mosquitto(hash) => is_right_for_mosquitto(hash, password),
    }
}

/// Checks that the password's `StoredKey` equals the stored one (RFC 5802 section 3).
fn is_right_for_scram(scram: &ScramVerifier, password: &[u8]) -> bool {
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

fn is_right_for_mosquitto(stored: &MosquittoHash, password: &[u8]) -> bool {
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
        let hex = "586e5df283e6dceb5c3e791d8b8528ec191e664045ce971792e2e6b5bb13e2a6";
        let byte = |at: usize| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).expect("hexadecimal");
        Verifier::new(salt, 4_096, std::array::from_fn(byte), [0; 32]).expect("in range")
    }

    async fn check(proofs: &Proofs, password: &'static str, network: IpAddr) -> Proof {
        proofs.check(PUMP, &verifier(), &Bytes::from(password), network).await
    }

    #[tokio::test]
    async fn only_the_correct_password_is_accepted() {
        let proofs = Proofs::new(10, 2);
        assert_eq!(check(&proofs, "pencil", HERE).await, Proof::Right);
        assert_eq!(check(&proofs, "pen\u{ad}cil", HERE).await, Proof::Right, "normalized by SASLprep");
        for wrong in ["", "Pencil", "pencil "] {
            assert_eq!(check(&proofs, wrong, HERE).await, Proof::Wrong, "{wrong:?}");
        }
        let invalid = Bytes::from_static(b"\xff");
        assert_eq!(proofs.check(PUMP, &verifier(), &invalid, HERE).await, Proof::Wrong);
    }

    #[tokio::test]
    async fn only_the_guessing_address_is_throttled() {
        let proofs = Proofs::new(10, 1);
        let elsewhere = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
        for guess in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(check(&proofs, guess, HERE).await, Proof::Wrong);
        }
        let blocked = check(&proofs, "pencil", HERE).await;
        assert!(matches!(blocked, Proof::TooMany(wait) if wait.as_millis() <= 1_000), "{blocked:?}");
        assert_eq!(check(&proofs, "pencil", elsewhere).await, Proof::Right, "another address");
        assert_eq!(check(&proofs, "pencil", HERE).await, Proof::Right, "the password is cached");
    }

    #[tokio::test]
    async fn devices_that_retry_old_passwords_do_not_lock_out_the_new_one() {
        let proofs = Proofs::new(10, 2);
        for old in ["old", "older"].into_iter().cycle().take(100) {
            assert_eq!(check(&proofs, old, HERE).await, Proof::Wrong);
        }
        assert_eq!(check(&proofs, "pencil", HERE).await, Proof::Right);
    }

    #[tokio::test]
    async fn wrong_scram_proofs_count_as_wrong_passwords() {
        let proofs = Proofs::new(10, 1);
        let judge = |is_proved, now| proofs.judge(PUMP, is_proved, HERE, now);
        let now = clock::now().boot;
        for _ in 0..FREE {
            assert_eq!(judge(false, now), Proof::Wrong);
        }
        assert_eq!(check(&proofs, "wrong", HERE).await, Proof::Wrong);
        assert!(matches!(judge(true, now), Proof::TooMany(_)), "the password is not cached");
        let later = now + FORGOTTEN / 2;
        assert_eq!(judge(true, later), Proof::Right);
        assert_eq!(judge(false, later), Proof::Wrong);
        assert!(matches!(judge(false, later), Proof::TooMany(_)));
        assert_eq!(judge(true, later), Proof::Right, "the password is cached");
    }

    #[test]
    fn the_penalty_doubles_until_the_count_is_reset() {
        let mut guesses = Guesses::default();
        let costs = |guesses: &mut Guesses, now| {
            guesses.add(now, None);
            guesses.blocked_until.saturating_sub(now)
        };
        let first: Vec<_> = (0..8).map(|_| costs(&mut guesses, 1)).collect();
        assert_eq!(first, [0, 0, 0, 0, 0, 1_000, 2_000, 4_000]);
        assert_eq!((0..100).map(|_| costs(&mut guesses, 2)).max(), Some(PENALTY_MAX));
        assert_eq!(costs(&mut guesses, 3 + FORGOTTEN), 0);
    }
}
