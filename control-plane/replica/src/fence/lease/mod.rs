//! The driver of `revoq-lease`: supplies the time, rows and quorum, and delivers grants.
mod backend;
mod fences;
mod keeper;
mod leader_tasks;
mod served;
mod status;

pub(crate) use backend::LeaseBackend;
pub(crate) use keeper::LeaseKeeper;
pub(crate) use leader_tasks::{DueLeaderTasks, run_leader_tasks};
pub(crate) use served::LeaseGrantSink;
