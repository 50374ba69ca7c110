//! Keeps the keys of JWT issuers equal to the JWK Sets at their URLs.
//!
//! Any replica fetches a JWKS for an administrator. Only the leader fetches periodically and for unknown keys,
//! so the rate of those fetches does not grow with the number of clients or nodes.

mod fetch;
mod poller;
mod schedule;
mod unknown_keys;

use std::sync::Arc;

use parking_lot::Mutex;
use revoq_credentials::State;
use revoq_credentials::login::jwt::{JwtIssuer, JwtIssuerConfig, JwtKey};

use crate::cluster::Cluster;
use crate::slots::SharedSlots;
use crate::tasks::Tasks;
use schedule::FetchSchedule;

const DEFAULT_INTERVAL_MS: u64 = 5 * 60 * 1_000;
/// The number of API requests that fetch at once on a replica. Others wait.
const REQUESTS_MAX: usize = 32; // limit: jwks

type Condition = fn(&JwtIssuer) -> bool;

/// The conditions of an issuer that need attention, as the API and the metrics name them.
const PROBLEMS: [(&str, Condition); 2] = [
    ("no_keys", |issuer| !has_usable_key(&issuer.config, &issuer.keys)),
    ("failing", |issuer| issuer.problem.is_some()),
];

/// Fetches JWK Sets. Clones share the limits.
#[derive(Clone)]
pub struct JwksFetcher {
    cluster: Arc<Cluster>,
    tasks: Tasks,
    schedule: Arc<Mutex<FetchSchedule>>,
    requests: SharedSlots,
}

impl JwksFetcher {
    pub(crate) fn new(cluster: Arc<Cluster>, tasks: Tasks) -> JwksFetcher {
        JwksFetcher {
            cluster,
            tasks,
            schedule: Arc::default(),
            requests: SharedSlots::beside_cluster(REQUESTS_MAX),
        }
    }
}

/// Returns the problems of an issuer, the most severe first.
pub fn problems(issuer: &JwtIssuer) -> Vec<String> {
    PROBLEMS.iter().filter(|(_, applies)| applies(issuer)).map(|(name, _)| (*name).to_owned()).collect()
}

/// Whether any of `keys` supports an accepted algorithm.
pub fn has_usable_key(config: &JwtIssuerConfig, keys: &[JwtKey]) -> bool {
    keys.iter().any(|key| config.algorithms.iter().any(|algorithm| key.supports(*algorithm)))
}

/// The time between polls, if the issuer has a URL.
pub fn interval_ms(config: &JwtIssuerConfig) -> Option<u64> {
    config.jwks_url.as_ref().map(|_| config.refresh_ms.unwrap_or(DEFAULT_INTERVAL_MS))
}

/// A suspended issuer is polled too, so that reactivating it does not bring back old keys.
fn is_polled(issuer: &JwtIssuer) -> bool {
    issuer.config.jwks_url.is_some() && issuer.status.state < State::Revoked
}
