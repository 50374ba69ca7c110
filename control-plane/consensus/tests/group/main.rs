//! Tests of Raft groups over real gRPC, with a real `RocksDB` per replica.

mod apply_thread;
mod availability;
mod bulk;
mod common;
mod disk;
mod divergence;
mod forwarding;
mod groups;
mod journal;
mod membership;
mod replicas;
mod retention;
mod seeded;
mod write_back;
