//! Integration tests of the control plane over real connections, with replicas in or outside this process.

mod console;
mod desk;
mod door;
mod ends;
mod failover;
mod fences;
mod first_use;
mod mesh;
mod messages;
mod policies;
mod replicas;
mod rest;
mod support;
mod watches;
