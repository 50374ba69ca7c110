//! The syntax and the cost limits of imported hashes. The cluster tests verify hashes from real tools.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use revoq_credentials::{HashError, ImportedHash, Verifier};

fn argon2(costs: &str) -> String {
    format!("$argon2id$v=19${costs}${0}${0}", "A".repeat(86))
}

fn bcrypt(cost: u32) -> String {
    format!("$2b${cost:02}${}", ".".repeat(53))
}

fn pbkdf2(iterations: u32) -> String {
    format!("PBKDF2$sha256${iterations}$c2FsdA==${}", "A".repeat(32))
}

#[test]
fn costs_are_accepted_up_to_their_limits() {
    for (at_limit, above) in [
        (argon2("m=131072,t=1,p=1"), argon2("m=131073,t=1,p=1")),
        (argon2("m=65536,t=16,p=4"), argon2("m=65536,t=17,p=4")),
        (argon2("m=8,t=8192,p=1"), argon2("m=8,t=4294967295,p=1")),
        (bcrypt(14), bcrypt(15)),
        (pbkdf2(1_000_000), pbkdf2(1_000_001)),
    ] {
        assert!(matches!(above.parse::<ImportedHash>(), Err(HashError::TooExpensive(..))), "{above}");
        let verifier = Verifier::Imported(at_limit.parse().expect(&at_limit));
        let bytes = minicbor::to_vec(&verifier).expect("encodes");
        assert_eq!(minicbor::decode::<Verifier>(&bytes).expect("decodes"), verifier);
        assert!(!format!("{verifier} {verifier:?}").contains('$'));
    }
}

#[test]
fn degenerate_hashes_are_rejected() {
    let short = ["PBKDF2$sha256$1$salt$", "PBKDF2$sha256$1$salt$AAAA"].map(str::to_owned);
    let free = [argon2("m=8,t=0,p=1"), argon2("m=8,t=1,p=0"), argon2("m=8,t=1,p=2"), bcrypt(3), pbkdf2(0)];
    for text in short.iter().chain(&free) {
        assert_eq!(text.parse::<ImportedHash>(), Err(HashError::Malformed), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(2_000) })]

    #[test]
    fn damaged_hashes_neither_panic_nor_match(
        mut text in prop::sample::select(vec![argon2("m=8,t=1,p=1"), bcrypt(4), pbkdf2(1)]),
        (start, length) in (0..56_usize, 0..12_usize),
        inserted in "[$,=0-9Aé+-]{0,11}",
    ) {
        text.replace_range(start..text.len().min(start + length), &inserted);
        if let Ok(hash) = text.parse::<ImportedHash>() && hash.iterations() <= 16 && hash.memory_kib() < 100 {
            prop_assert!(!hash.matches(b""));
        }
    }
}
