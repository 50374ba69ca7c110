//! A seeded simulation of the sans-IO cores, with a simulated replicated log, network and clocks.
//!
//! It runs the real `revoq_credentials` (`apply`, `View` and its verdicts) and `revoq_lease` (`LeaseTracker`,
//! `LeaseFreshness`). Plain state machines replace the code that drives them in production, and each file
//! names the code that it models: [`raft`] is the replicated log, [`replica`] a control-plane replica,
//! [`broker`] a broker node, and [`clients`] the administrators and devices.
//!
//! [`world`] assembles the cluster and disrupts it with one-way and two-way partitions, delayed, lost and
//! duplicated messages, broken streams, crashes, power failures, paused processes, frozen machines, clock
//! drift up to the lease margin, replica replacement and setting changes. [`oracle`] records everything that
//! happens, hidden from the simulated processes. [`invariants`] checks that record, with one invariant per
//! file. At the end of a run the disruptions stop and the cluster must recover. Two further
//! scenarios have only replicas that hang, or only a slow network. Their tests trace the first seed that fails.
//!
//! [`messages`] is a separate simulation, for `revoq_message_log`.
//!
//! A seed takes the same steps on every machine. Up to ten failing seeds are listed, the first with the end
//! of its trace. Each can be rerun alone:
//!
//! ```text
//! REVOQ_SEED=1234 cargo nextest run -p revoq-simulation one_seed --no-capture
//! ```
//!
//! Set `REVOQ_LONG` to run 100,000 seeds instead of 2,000.
//!
//! The simulation does not cover TLS, the encoding of messages between processes or `RocksDB`. Checking a
//! gate and passing a packet are one atomic step here, so races between the two are not covered either.

mod broker;
mod clients;
mod clock;
mod engine;
mod fault;
mod faults;
mod invariants;
mod messages;
mod oracle;
mod packet;
mod plan;
mod raft;
mod replica;
mod rng;
mod runner;
mod seeds;
mod totals;
mod trace;
mod world;
