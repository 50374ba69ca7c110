//! Measures matching a topic against ten to a million subscriptions, on this node or on other nodes.
//!
//! Also measures publisher throughput while another thread subscribes to the same table. Topics are in
//! pseudorandom order, so that at large sizes the caches are as cold as in a broker.
//!
//! Run with `cargo bench -p revoq-benches --bench routing`.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use crossbeam_utils::sync::ShardedLock;
use parking_lot::RwLock;
use revoq_mqtt::{QoS, Topic, TopicFilter};
use revoq_routing::{
    HashSeeds, MemberSelectionInput, OwnInterest, PeerInterest, QosClasses, SharedSubscriptionStrategy,
    SharedSubscriptions, SubscriptionTable, stable_hash,
};
use revoq_session::SubscriptionParameters;

const SIZES: [u64; 4] = [10, 1_000, 100_000, 1_000_000];
/// The maximum number of topics to cycle through.
const TOPICS_MAX: u64 = 65_536;

type BenchTable = SubscriptionTable<usize, SubscriptionParameters>;

type FilterKind = (&'static str, fn(u64) -> String);

/// Kinds of filters. Each function returns the one filter that device `n` subscribes to.
const FILTER_KINDS: [FilterKind; 4] = [
    ("exact", |n| format!("fleet/{}/pump-{n}/command", n % 100)),
    ("single", |n| format!("fleet/+/pump-{n}/command")),
    ("multi", |n| format!("fleet/{}/pump-{n}/#", n % 100)),
    ("mixed", |n| match n % 20 {
        0..14 => format!("fleet/{}/pump-{n}/command", n % 100),
        14..17 => format!("fleet/+/pump-{n}/command"),
        17..19 => format!("fleet/{}/pump-{n}/#", n % 100),
        _ => format!("+/{}/pump-{n}/+", n % 100),
    }),
];

/// Fixed keys suffice, because hash flooding is not a concern here.
fn keys() -> HashSeeds {
    HashSeeds::from([1, 2, 3, 4])
}

fn filter(text: &str) -> TopicFilter {
    text.parse().expect("a filter")
}

fn table(size: u64, text: impl Fn(u64) -> String) -> BenchTable {
    let mut table = BenchTable::new(keys());
    for n in 0..size {
        let target = usize::try_from(n).expect("in range");
        table.subscribe(&filter(&text(n)), target, SubscriptionParameters::default());
    }
    table
}

/// Returns topics of `size` devices, in an order unrelated to that of the subscriptions.
fn topics(size: u64) -> Vec<Topic> {
    let count = size.min(TOPICS_MAX);
    let device = |n: u64| stable_hash(&n.to_be_bytes()) % size;
    let name = |n| format!("fleet/{}/pump-{n}/command", n % 100);
    (0..count).map(|n| name(device(n)).parse().expect("a topic")).collect()
}

fn matching(c: &mut Criterion) {
    for (kind, text) in FILTER_KINDS {
        let mut group = c.benchmark_group(format!("match/{kind}"));
        for size in SIZES {
            let table = table(size, text);
            let topics = topics(size);
            let mut next = (0..topics.len()).cycle();
            group.bench_function(BenchmarkId::from_parameter(size), |b| {
                b.iter(|| {
                    let mut hits = 0;
                    let topic = &topics[next.next().expect("the iterator cycles")];
                    table.matches(black_box(topic), |target, _| hits += target);
                    hits
                });
            });
        }
    }
}

/// Measures choosing which of three peer nodes need a message. Each peer has a third of the filters.
fn interest(c: &mut Criterion) {
    for (kind, text) in FILTER_KINDS {
        let mut group = c.benchmark_group(format!("interest/{kind}"));
        for size in SIZES {
            let mut own = OwnInterest::new(keys());
            let mut others = PeerInterest::new(keys(), usize::MAX);
            for (n, node) in (0..size).zip([1, 2, 3].into_iter().cycle()) {
                let notice = own.add(1, &filter(&text(n)), QosClasses::EVERYTHING);
                others.apply(node, &notice.expect("each filter is new"));
            }
            let topics = topics(size);
            let mut next = (0..topics.len()).cycle();
            group.bench_function(BenchmarkId::from_parameter(size), |b| {
                b.iter(|| {
                    let mut nodes = 0;
                    let topic = &topics[next.next().expect("the iterator cycles")];
                    others.each_node(1, black_box(topic), QoS::AtMostOnce, |node| nodes += u32::from(node));
                    nodes
                });
            });
        }
    }
}

/// Measures the cost of each additional subscriber to one topic.
fn fan_out(c: &mut Criterion) {
    let mut group = c.benchmark_group("fan-out");
    for size in [1_u64, 100, 10_000] {
        let table = table(size, |_| "news".to_owned());
        let topic: Topic = "news".parse().expect("a topic");
        group.throughput(Throughput::Elements(size));
        group.bench_function(BenchmarkId::from_parameter(size), |b| {
            b.iter(|| {
                let mut sum = 0;
                table.matches(black_box(&topic), |target, _| sum += target);
                sum
            });
        });
    }
}

/// Measures adding and removing one subscription in tables of each size.
fn subscribing(c: &mut Criterion) {
    for (kind, text) in &FILTER_KINDS[..3] {
        let mut group = c.benchmark_group(format!("subscribe and unsubscribe/{kind}"));
        for size in SIZES {
            let mut table = table(size, text);
            let mut n = size;
            group.bench_function(BenchmarkId::from_parameter(size), |b| {
                b.iter_batched(
                    || {
                        n += 1;
                        filter(&text(n))
                    },
                    |filter| {
                        table.subscribe(&filter, 1, SubscriptionParameters::default());
                        table.unsubscribe(&filter, 1)
                    },
                    criterion::BatchSize::SmallInput,
                );
            });
        }
    }
}

/// Measures routing a message to a shared group of 100 members, with each strategy.
fn strategies(c: &mut Criterion) {
    let mut group = c.benchmark_group("shared");
    for strategy in SharedSubscriptionStrategy::ALL {
        let mut shared = SharedSubscriptions::new(strategy, keys());
        for target in 0..100_usize {
            shared.subscribe(
                &filter("$share/g/fleet/+/+/command"),
                target,
                SubscriptionParameters::default(),
            );
        }
        let topics = topics(1_000);
        let mut next = (0..topics.len()).cycle();
        group.bench_function(BenchmarkId::from_parameter(strategy.name()), |b| {
            b.iter(|| {
                let at = next.next().expect("the iterator cycles");
                let draw = MemberSelectionInput {
                    publisher: at as u64,
                    random: (at as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15),
                };
                shared.offer(
                    black_box(&topics[at]),
                    draw,
                    |_| true,
                    |_, target, _, _| black_box(target) < 100,
                )
            });
        });
    }
}

/// A lock around a table.
trait LockedTable: Sync {
    fn publish(&self, topic: &Topic);
    fn change(&self, change: impl FnOnce(&mut BenchTable));
}

fn sum(table: &BenchTable, topic: &Topic) {
    let mut hits = 0;
    table.matches(topic, |target, _| hits += target);
    black_box(hits);
}

impl LockedTable for RwLock<BenchTable> {
    fn publish(&self, topic: &Topic) {
        sum(&self.read(), topic);
    }

    fn change(&self, change: impl FnOnce(&mut BenchTable)) {
        change(&mut self.write());
    }
}

impl LockedTable for ShardedLock<BenchTable> {
    fn publish(&self, topic: &Topic) {
        sum(&self.read().expect("the lock is not poisoned"), topic);
    }

    fn change(&self, change: impl FnOnce(&mut BenchTable)) {
        change(&mut self.write().expect("the lock is not poisoned"));
    }
}

/// Times two threads that each publish `each` messages. If `pause` is set, a third thread subscribes and
/// unsubscribes at that interval.
fn contended(table: &impl LockedTable, topics: &[Topic], each: u64, pause: Option<Duration>) -> Duration {
    let done = AtomicBool::new(false);
    let publish = |offset: usize| {
        let start = Instant::now();
        for (topic, _) in topics.iter().cycle().skip(offset).zip(0..each) {
            table.publish(topic);
        }
        start.elapsed()
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let Some(pause) = pause else { return };
            for n in (0_u64..).take_while(|_| !done.load(Ordering::Relaxed)) {
                let filter = filter(&format!("fleet/{}/valve-{n}/command", n % 100));
                table.change(|table| {
                    table.subscribe(&filter, 1, SubscriptionParameters::default());
                });
                table.change(|table| {
                    table.unsubscribe(&filter, 1);
                });
                std::thread::sleep(pause);
            }
        });
        let other = scope.spawn(|| publish(topics.len() / 2));
        let longest = publish(0).max(other.join().expect("the thread does not panic"));
        done.store(true, Ordering::Relaxed);
        writer.join().expect("the thread does not panic");
        longest
    })
}

fn contention(c: &mut Criterion) {
    let topics = topics(100_000);
    let one = RwLock::new(table(100_000, FILTER_KINDS[0].1));
    let sharded = ShardedLock::new(table(100_000, FILTER_KINDS[0].1));
    let pauses = [("no subscribes", None), ("5,000 subscribes per second", Some(Duration::from_micros(150)))];
    for (name, pause) in pauses {
        let mut group = c.benchmark_group(format!("two publishers/{name}"));
        group.bench_function("one lock", |b| b.iter_custom(|each| contended(&one, &topics, each, pause)));
        group.bench_function("sharded lock", |b| {
            b.iter_custom(|each| contended(&sharded, &topics, each, pause));
        });
    }
}

criterion_group!(benches, matching, interest, fan_out, subscribing, strategies, contention);
criterion_main!(benches);
