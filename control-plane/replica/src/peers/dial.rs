//! Connections between replicas.

use std::time::Duration;

use revoq_consensus::{Dial, Error};
use revoq_proto::client::{MESSAGE_LOG_FRAME_SIZE, Options, ReplicaDialer, Tls};
use tonic::codegen::http::Uri;
use tonic::transport::Channel;

use super::ReplicaIdentity;

/// On a slow link, a ping waits behind a whole flow-control window of a snapshot.
const BULK_PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates channels that present this replica's certificate.
pub struct MutualTlsDialer {
    pub(crate) identity: ReplicaIdentity,
    origin: Option<Uri>,
}

impl MutualTlsDialer {
    pub fn new(identity: ReplicaIdentity) -> MutualTlsDialer {
        MutualTlsDialer { identity, origin: None }
    }

    /// Returns a dialer for the message log, whose requests name `host` as their authority.
    pub(crate) fn to_host(&self, host: &str) -> MutualTlsDialer {
        let origin = Uri::builder().scheme("https").authority(host).path_and_query("/").build();
        MutualTlsDialer { identity: self.identity.clone(), origin: Some(origin.expect("a valid host name")) }
    }

    fn connect(&self, address: &str, options: Options) -> Result<Channel, Error> {
        let wrong = |error: revoq_proto::Error| Error::Address {
            address: address.to_owned(),
            reason: error.to_string(),
        };
        let dialer = ReplicaDialer::new(address, &Tls::Mutual(self.identity.current()), options);
        let dialer = dialer.map_err(wrong)?.with(|endpoint| match &self.origin {
            Some(origin) => endpoint.origin(origin.clone()).max_frame_size(MESSAGE_LOG_FRAME_SIZE),
            None => endpoint,
        });
        Ok(dialer.connect_lazy())
    }
}

impl Dial for MutualTlsDialer {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        self.connect(address, Options::default())
    }

    fn bulk_channel(&self, address: &str) -> Result<Channel, Error> {
        self.connect(address, Options { keep_alive_timeout: BULK_PING_TIMEOUT, ..Options::default() })
    }

    fn generation(&self) -> u64 {
        self.identity.generation()
    }
}
