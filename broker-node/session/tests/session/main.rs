//! Tests of the session as seen by its driver and its client: text scenarios, error tables and arbitrary
//! input.

mod budget;
mod cost;
mod cuts;
mod driver;
mod faults;
mod limits;
mod line;
mod log;
mod pacing;
mod render;
mod robust;
mod scenarios;
