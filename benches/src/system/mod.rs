//! The machine, its clock, and the processes of a run.

pub(crate) mod clock;
pub(crate) mod cpu_quota;
pub(crate) mod http;
pub(crate) mod machine;
pub(crate) mod process;
pub(crate) mod usage;
