//! Integration tests of the control plane over real connections, with replicas in or outside this process.

mod access_control;
mod console;
mod failover;
mod fatal_errors;
mod fences;
mod first_use;
mod log_leader;
mod lookups;
mod mesh;
mod messages;
mod policies;
mod replicas;
mod rest;
mod support;
mod watches;
