//! Black-box tests of the message log: commands go in, and rows, responses and effects come out.

mod checks;
mod claims;
mod copies;
mod discards;
mod entries;
mod exchanges;
mod expiry;
mod groups;
mod handovers;
mod harness;
mod in_flight;
mod leases;
mod maintenance;
mod model;
mod oracle;
mod progress;
mod publishing;
mod quotas;
mod random;
mod retained;
mod subscriptions;
mod wills;
mod write_history;
