//! The domain of messages, from outside: commands in; rows, answers and what the leader hears of out.

mod checks;
mod claims;
mod discards;
mod entries;
mod exchanges;
mod expiry;
mod groups;
mod handovers;
mod lives;
mod model;
mod oracle;
mod progress;
mod publishing;
mod random;
mod retained;
mod rig;
mod subscriptions;
mod upkeep;
mod wills;
