//! Repeats the changes that a restore or a forced recovery has lost.

mod precautions;
mod replay;
