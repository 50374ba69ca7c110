//! The fuzz targets.
//!
//! Each takes arbitrary bytes, panics if an invariant is violated, and returns the events that the input
//! produced. Both libFuzzer (`bin/guided.rs`) and the `fuzz` test run the same functions.

mod bulk_list;
mod configuration;
mod crl;
mod decode;
mod input;
mod keyring;
mod matching;
mod pkcs7;
mod policy;
mod proxy;
mod round_trip;
mod segment;
mod session;
mod websocket;
mod wire;

pub(crate) use input::EventPairCoverage;

/// A named fuzz target.
pub(crate) struct FuzzTarget {
    /// The name of the target and of its corpus, `corpus/NAME`.
    pub(crate) name: &'static str,
    /// Runs the target on one input.
    pub(crate) run: fn(&[u8]) -> EventPairCoverage,
}

const ALL: [FuzzTarget; 14] = [
    FuzzTarget { name: "bulk_list", run: bulk_list::run },
    FuzzTarget { name: "configuration", run: configuration::run },
    FuzzTarget { name: "crl", run: crl::run },
    FuzzTarget { name: "decode", run: decode::run },
    FuzzTarget { name: "keyring", run: keyring::run },
    FuzzTarget { name: "matching", run: matching::run },
    FuzzTarget { name: "pkcs7", run: pkcs7::run },
    FuzzTarget { name: "policy", run: policy::run },
    FuzzTarget { name: "proxy", run: proxy::run },
    FuzzTarget { name: "round_trip", run: round_trip::run },
    FuzzTarget { name: "segment", run: segment::run },
    FuzzTarget { name: "session", run: session::run },
    FuzzTarget { name: "websocket", run: websocket::run },
    FuzzTarget { name: "wire", run: wire::run },
];

/// Panics if there is no such target.
pub(crate) fn named(name: &str) -> &'static FuzzTarget {
    ALL.iter()
        .find(|target| target.name == name)
        .unwrap_or_else(|| panic!("there is no fuzz target {name:?}"))
}
