//! Pacing by acknowledgements, in simulated time. The client's receive buffer accepts any amount of output.

use std::collections::VecDeque;

use revoq_session::{Config, MonotonicMillis};

use crate::driver::ScriptedDriver;

struct Client {
    driver: ScriptedDriver,
    /// The acknowledgements for the messages in the receive buffer.
    unread: VecDeque<String>,
}

impl Client {
    fn connect(config: Config, keepalive_s: u16) -> Client {
        let driver = ScriptedDriver::connected(config, &format!("connect v=5 id=a keepalive={keepalive_s}"));
        Client { driver, unread: VecDeque::new() }
    }

    fn run(&mut self, step: &str) {
        for line in self.driver.run(step) {
            let id = line.split(' ').find(|word| word.starts_with("id=")).expect("an identifier");
            let ack = match line.split(' ').nth(1) {
                Some("PubRel") => "pubcomp",
                _ if line.contains("qos=2") => "pubrec",
                _ => "puback",
            };
            self.unread.push_back(format!("{ack} {id}"));
        }
    }

    /// Delivers `count` messages whose packets have 300 bytes.
    fn deliver(&mut self, count: usize) {
        self.run(&format!("deliver topic=t qos=1 size=291 times={count}"));
    }

    fn wait(&mut self, ms: u64) {
        self.run(&format!("at {}", self.driver.now.0 + ms));
    }

    fn acknowledge(&mut self, count: usize) {
        for ack in self.unread.drain(..count).collect::<Vec<_>>() {
            self.run(&ack);
        }
    }

    /// Reads 900 messages at 5 kB/s in batches, and returns the most that were ever unread.
    fn read_backlog_slowly(&mut self, batch: usize) -> usize {
        self.deliver(900);
        let mut most = 0;
        for _ in 0..900 / batch {
            most = most.max(self.unread.len());
            self.wait(60 * batch as u64);
            self.acknowledge(batch);
        }
        assert!(self.unread.is_empty());
        most
    }
}

#[test]
fn a_slow_reader_is_always_less_than_half_of_its_keep_alive_behind() {
    for batch in [1, 3, 18, 30] {
        let behind_ms = 60 * Client::connect(Config::default(), 15).read_backlog_slowly(batch);
        assert!(behind_ms < 7_500, "{behind_ms} ms with batches of {batch}");
    }
}

#[test]
fn qos_2_is_paced_by_pubrec() {
    let mut client = Client::connect(Config::default(), 15);
    client.run("deliver topic=t qos=2 granted=2 size=291 times=900");
    let mut read = 0;
    while let Some(next) = client.unread.front() {
        if next.starts_with("pubrec") {
            read += 1;
            client.wait(60);
        }
        client.acknowledge(1);
        assert!(client.unread.iter().filter(|ack| ack.starts_with("pubrec")).count() < 70);
    }
    assert_eq!(read, 900);
}

#[test]
fn a_stalled_link_stays_paced() {
    let mut client = Client::connect(Config::default(), 15);
    client.deliver(900);
    for delay_ms in [60, 60, 7_000, 60] {
        client.wait(delay_ms);
        client.acknowledge(1);
        assert_eq!(client.unread.len(), 52);
    }
    client.wait(7_500);
    assert_eq!(client.unread.len(), 896);
}

#[test]
fn a_client_that_acknowledges_on_a_timer_has_its_full_window_after_one_batch() {
    let mut client = Client::connect(Config::default(), 15);
    client.deliver(5_000);
    client.wait(1_000);
    client.acknowledge(client.unread.len());
    assert_eq!(client.unread.len(), 1_024);
}

#[test]
fn the_limit_doubles_with_each_round_trip_of_a_fast_client() {
    let mut client = Client::connect(Config::default(), 60);
    client.deliver(5_000);
    let round_trips = [(); 5].map(|()| {
        let count = client.unread.len();
        client.wait(100);
        client.acknowledge(count);
        count
    });
    assert_eq!(round_trips, [205, 205, 410, 820, 1_024]);
}

#[test]
fn a_client_that_acknowledges_in_late_batches_waits_only_once() {
    let mut client = Client::connect(Config::default(), 60);
    client.deliver(1_000);
    assert_eq!(
        (client.unread.len(), client.driver.session.next_timeout()),
        (205, Some(MonotonicMillis(2_000)))
    );
    client.wait(2_000);
    for _ in 0..4 {
        assert_eq!(client.unread.len(), 1_000);
        client.acknowledge(1_000);
        client.wait(60_000);
        client.deliver(1_000);
    }
}

#[test]
fn pacing_resumes_after_a_prompt_acknowledgement() {
    let mut client = Client::connect(Config::default(), 15);
    for delay_ms in [5_000, 100] {
        client.deliver(1);
        client.wait(delay_ms);
        client.acknowledge(1);
    }
    assert!(client.read_backlog_slowly(1) < 70);
}

#[test]
fn a_client_without_a_keep_alive_is_not_paced() {
    let mut client = Client::connect(Config::default(), 0);
    client.deliver(1_000);
    assert_eq!(client.unread.len(), 1_000);
}

#[test]
fn pacing_does_not_overflow_the_queue() {
    for config in [
        Config { queue_max: 100, ..Config::default() },
        Config { queue_bytes_max: 30_000, ..Config::default() },
    ] {
        let mut client = Client::connect(config, 15);
        (0..1_000).for_each(|_| client.deliver(1));
        assert_eq!(client.unread.len(), 1_000);
    }
}
