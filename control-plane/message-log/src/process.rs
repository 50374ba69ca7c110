//! The identity of a sender of commands.

use minicbor::{Decode, Encode};

/// One process of a broker node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Process {
    /// The number of the node.
    #[n(0)]
    pub node: u64,
    /// A random value that the process chooses at startup.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub incarnation: [u8; 16],
}
