//! Runs the fuzz targets without libFuzzer.
//!
//! Each corpus is replayed, then mutated from a seed for a second. `REVOQ_FUZZ_SECONDS` and `REVOQ_FUZZ_SEED` override
//! the duration and the seed. `tests/explore fuzz` searches further, guided by coverage.
//!
//! An input that violates an invariant is printed in hexadecimal and saved in `target/fuzz`. Fix the code and
//! add the input to the corpus. With `REVOQ_FUZZ_GROW`, inputs that trigger new behaviour are added to the
//! corpus, up to its size limit.

mod mutate;
mod targets;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mutate::FuzzInputMutator;
use targets::FuzzTarget;

/// The maximum size of an input in bytes.
const INPUT_MAX: usize = 1024;
/// The maximum number of inputs that are kept for mutation.
const POPULATION_MAX: usize = 20_000;
/// The maximum number of inputs per corpus, which is checked into the repository.
const CORPUS_MAX: usize = 250;
const CORPUS_BYTES_MAX: usize = 75 * 1024;
/// The minimum number of mutations, however busy the machine is.
const RUNS_MIN: u64 = 1_000;
const SHORT: Duration = Duration::from_secs(1);

/// Prints and saves the input when the target panics.
struct SaveInputOnPanic<'a> {
    target: &'a str,
    input: &'a [u8],
}

impl Drop for SaveInputOnPanic<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let hex: String = self.input.iter().map(|byte| format!("{byte:02x}")).collect();
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/fuzz");
        let path = directory.join(format!("{}-{:016x}", self.target, mutate::digest(self.input)));
        let kept = std::fs::create_dir_all(&directory).and_then(|()| std::fs::write(&path, self.input));
        eprintln!("{}: the input {hex} is in {}: {kept:?}", self.target, path.display());
    }
}

fn corpus(target: &FuzzTarget) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(target.name)
}

fn read_corpus(directory: &Path) -> Vec<Vec<u8>> {
    let entries =
        std::fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable entry").path()).collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).expect("the input can be read")).collect()
}

/// Runs the input and returns `true` if it produced a pair of events that is not in `seen`.
fn is_new(target: &FuzzTarget, input: &[u8], seen: &mut HashSet<u64>) -> bool {
    let guard = SaveInputOnPanic { target: target.name, input };
    let outcome = (target.run)(input);
    drop(guard);
    // Every pair must be inserted, so do not short-circuit at the first new one.
    outcome.pairs().filter(|pair| seen.insert(*pair)).count() > 0
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{variable}={text}: {error}")))
}

fn fuzz(target: &FuzzTarget) {
    let seed = number("REVOQ_FUZZ_SEED").unwrap_or(1);
    let time = number("REVOQ_FUZZ_SECONDS").map_or(SHORT, Duration::from_secs);
    let grows = std::env::var_os("REVOQ_FUZZ_GROW").is_some();
    let directory = corpus(target);
    let mut population = read_corpus(&directory);
    let mut seen = HashSet::new();
    let replayed = population.iter().filter(|input| is_new(target, input, &mut seen)).count();
    let mut kept = population.len();
    let known = seen.len();
    assert!(
        grows || (replayed > 10 && known > 20),
        "the corpus in {} covers too little",
        directory.display()
    );
    let bytes: usize = population.iter().map(Vec::len).sum();
    assert!(kept <= CORPUS_MAX && bytes <= CORPUS_BYTES_MAX, "{} is too large", directory.display());
    let mut mutator = FuzzInputMutator::new(seed);
    let start = Instant::now();
    let mut runs = 0_u64;
    while runs < RUNS_MIN || start.elapsed() < time {
        let input = mutator.mutate(&population, INPUT_MAX);
        runs += 1;
        if !is_new(target, &input, &mut seen) {
            continue;
        }
        if grows && kept < CORPUS_MAX {
            let path = directory.join(format!("{:016x}", mutate::digest(&input)));
            std::fs::write(path, &input).expect("the corpus can be written");
            kept += 1;
        }
        if population.len() < POPULATION_MAX {
            population.push(input);
        }
    }
    let name = target.name;
    let all = population.len();
    let found = seen.len();
    println!(
        "{name}: seed {seed}: {kept} in the corpus, {runs} mutated; {all} inputs led to {found} pairs of events"
    );
}

macro_rules! fuzz_tests {
    ($($name:ident),+) => {
        $(
            #[test]
            fn $name() {
                fuzz(targets::named(stringify!($name)));
            }
        )+
    };
}

fuzz_tests!(
    bulk_list,
    configuration,
    crl,
    decode,
    keyring,
    matching,
    pkcs7,
    policy,
    proxy,
    round_trip,
    segment,
    session,
    websocket,
    wire
);
