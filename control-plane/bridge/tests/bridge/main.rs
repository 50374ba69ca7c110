//! Runs the bridge against two simulated servers, over connections that fragment and fail.

mod options;
mod refusals;
mod scenarios;
mod seeded;
mod server;
mod world;
