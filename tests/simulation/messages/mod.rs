//! Messages that outlive every broker node, in a world of their own.
//!
//! `revoq_message_log` (`apply`, `query`, the leader's `Desk`, the broker node's `Line` and `Cursor`) and `revoq_lease` are the real ones.
//! Around them stand a [`log`] whose leader changes, [`replica`]s, broker [`node`]s as simple as they can be, and [`client`]s. Broker
//! nodes are killed and cut off, streams and connections break, replicas lag, certificates end. [`invariants`] hold what must be true
//! against all that happens, one promise a file. In the end all trouble ends, and each kept session gets what waits for it.
//!
//! ```text
//! REVOQ_SEED=1234 cargo nextest run -p revoq-simulation messages::seeds::one_seed --no-capture
//! ```

mod client;
mod fact;
mod fault;
mod faults;
mod invariants;
mod letter;
mod log;
mod nemesis;
mod node;
mod packet;
mod people;
mod plan;
mod recovery;
mod replica;
mod seeds;
mod stage;
mod totals;
mod world;
