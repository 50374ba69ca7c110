//! Records recently refused clients, so that operators can diagnose a device, and rate-limits logging them.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasher as _;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_credentials::{Cause, Fingerprint, Millis, QualifiedDevice, TenantName};
use revoq_mqtt::ClientId;
use revoq_proto::diagnostics::ClientKey;
use revoq_proto::v1;

use super::{ClientEvent, ClientHistory, ClientIdentity, EventKind, Explanation};

/// The maximum number of rejected clients that a broker node remembers. Beyond that, the tenant with the most
/// refusals loses its oldest, so no tenant can displace the refusals of another.
const RECENT_MAX: usize = 1_000; // limit: lists
/// The most refusals that a broker node remembers of one device, or of the unidentified clients with one
/// address and cause.
const PER_SOURCE_MAX: usize = 8; // limit: lists
/// Each cause is logged at most once per address in this interval, in milliseconds.
const LOG_INTERVAL_MS: u64 = 60_000;
/// The maximum number of refusals logged per interval. Further ones are only recorded.
const LOGGED_MAX: usize = 1_000;

/// A client that was refused.
#[derive(Clone, Debug)]
pub(crate) struct RefusedClient {
    pub(crate) time: Millis,
    pub(crate) address: SocketAddr,
    /// The client's tenant and device, if known.
    pub(crate) device: Option<QualifiedDevice>,
    /// The external certificate that the client presented, if any.
    pub(crate) certificate: Option<Fingerprint>,
    /// Empty if the client was refused during the handshake.
    pub(crate) client_id: String,
    /// Shown in place of a client ID that may contain a token.
    pub(crate) masked_id: Option<ClientId>,
    pub(crate) why: Explanation,
}

impl RefusedClient {
    pub(crate) fn identity(&self) -> ClientIdentity<'_> {
        let (tenant, device) = self.device.as_ref().map(|device| (&device.tenant, &device.name)).unzip();
        let key =
            tenant.zip(device).map(|(tenant, device)| ClientKey::new(tenant.as_str(), device.as_str(), ""));
        let key = key.or(self.certificate.map(Into::into));
        let real_id = self.client_id.as_str();
        let client_id = self.masked_id.as_ref().map_or(real_id, ClientId::as_str);
        ClientIdentity { key, tenant, device, client_id, real_id, address: self.address }
    }

    /// Returns the text without a waiting time, in which repeats differ.
    fn lasting_cause(&self) -> &str {
        if matches!(self.why.cause, Cause::TooManyGuesses { .. }) {
            &self.why.summary
        } else {
            &self.why.text
        }
    }

    pub(crate) fn into_wire(self) -> v1::Refusal {
        let client_id = self.identity().client_id.to_owned();
        let (tenant, device) =
            self.device.map(|device| (device.tenant.to_string(), device.name.to_string())).unzip();
        v1::Refusal {
            time_ms: self.time.0,
            address: self.address.to_string(),
            tenant: tenant.unwrap_or_default(),
            device: device.unwrap_or_default(),
            client_id,
            cause: self.why.text,
            typed_cause: Some(self.why.cause.into()),
            ..v1::Refusal::default()
        }
    }

    /// Returns `tenant/device` for logs, or an empty string if the device is unknown.
    pub(crate) fn device_path(&self) -> String {
        self.device.as_ref().map_or_default(QualifiedDevice::to_string)
    }
}

type LoggedCause = (IpAddr, String);

/// The most recent refusals. A repeat replaces the earlier refusal.
#[derive(Default)]
pub(crate) struct RefusalLog {
    history: Arc<ClientHistory>,
    recent: Mutex<RecentRefusals>,
    /// When each network and cause was logged, and when the oldest of those entries expires.
    logged: Mutex<(HashMap<LoggedCause, u64>, u64)>,
}

#[derive(Default)]
struct RecentRefusals {
    /// Oldest first; no queue is empty. `None` holds clients of no known tenant.
    by_tenant: HashMap<Option<TenantName>, VecDeque<StoredRefusal>>,
    total: u64,
    len: usize,
}

struct StoredRefusal {
    /// Its position in the order of arrival.
    number: u64,
    /// A hash of its source.
    source: u64,
    refusal: Box<RefusedClient>,
}

impl RecentRefusals {
    /// `source` is the client, or else its network and cause.
    fn push(&mut self, source: Result<ClientKey, (IpAddr, &str)>, refusal: RefusedClient) {
        let is_identified = source.is_ok();
        let source = self.by_tenant.hasher().hash_one(source);
        let queue =
            self.by_tenant.entry(refusal.device.as_ref().map(|device| device.tenant.clone())).or_default();
        let is_repeat = |earlier: &RefusedClient| {
            earlier.lasting_cause() == refusal.lasting_cause()
                && (is_identified || earlier.client_id == refusal.client_id)
        };
        let own = queue.iter().enumerate().rev().filter(|(_, stored)| stored.source == source);
        let replaced =
            (1..).zip(own).find(|(rank, (_, stored))| *rank == PER_SOURCE_MAX || is_repeat(&stored.refusal));
        let replaced = replaced.map(|(_, (index, _))| index).and_then(|index| queue.remove(index));
        self.total += 1;
        self.len += usize::from(replaced.is_none());
        queue.push_back(StoredRefusal { number: self.total, source, refusal: Box::new(refusal) });
        if self.len > RECENT_MAX {
            self.evict();
        }
    }

    fn evict(&mut self) {
        let queues = self.by_tenant.values_mut();
        let longest =
            queues.max_by_key(|queue| (queue.len(), Reverse(queue.front().map(|stored| stored.number))));
        self.len -= 1;
        longest.and_then(VecDeque::pop_front);
        self.by_tenant.retain(|_, queue| !queue.is_empty());
    }
}

impl RefusalLog {
    pub(crate) fn new(history: Arc<ClientHistory>) -> RefusalLog {
        RefusalLog { history, ..RefusalLog::default() }
    }

    /// Records a refusal, and returns whether to log it. Each cause is logged once per `network` and
    /// interval. `now` is boot time.
    pub(crate) fn record(&self, refusal: RefusedClient, network: IpAddr, now: u64) -> bool {
        let cause = refusal.why.summary.clone();
        let client = refusal.identity();
        let event = ClientEvent::new(EventKind::Refused, refusal.lasting_cause());
        self.history.record(&client, now, ClientEvent { cause: Some(&refusal.why.cause), ..event });
        let source = client.key.ok_or((network, cause.as_str()));
        self.recent.lock().push(source, refusal);
        self.should_log(network, cause, now)
    }

    /// Applies the rate limit of the log to a network and cause, without recording a refusal.
    pub(crate) fn should_log(&self, network: IpAddr, cause: String, now: u64) -> bool {
        let key = (network, cause);
        let (logged, next_expiry) = &mut *self.logged.lock();
        let is_fresh = |at: u64| now < at.saturating_add(LOG_INTERVAL_MS);
        if logged.len() >= LOGGED_MAX && *next_expiry <= now {
            logged.retain(|_, at| is_fresh(*at));
            *next_expiry = logged.values().min().map_or(0, |at| at.saturating_add(LOG_INTERVAL_MS));
        }
        let was_logged = logged.get(&key).is_some_and(|at| is_fresh(*at));
        if was_logged || logged.len() >= LOGGED_MAX {
            return false;
        }
        logged.insert(key, now);
        true
    }

    /// The most recent refusals, newest first.
    pub(crate) fn last(&self, count: usize) -> Vec<RefusedClient> {
        self.newest(count, |_| true)
    }

    /// The most recent refusals of one tenant's devices, newest first.
    pub(crate) fn last_of(&self, tenant: &str, count: usize) -> Vec<RefusedClient> {
        self.newest(count, |owner| owner.is_some_and(|owner| owner.as_str() == tenant))
    }

    fn newest(&self, count: usize, is_wanted: impl Fn(Option<&TenantName>) -> bool) -> Vec<RefusedClient> {
        let recent = self.recent.lock();
        let queues = recent.by_tenant.iter().filter(|(owner, _)| is_wanted(owner.as_ref()));
        let mut found: Vec<_> = queues.flat_map(|(_, queue)| queue).collect();
        found.sort_unstable_by_key(|stored| Reverse(stored.number));
        found.into_iter().take(count).map(|stored| RefusedClient::clone(&stored.refusal)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn refusal(number: u32, cause: &str) -> RefusedClient {
        let address = SocketAddr::from((Ipv4Addr::from_bits(number), 1));
        let why = Explanation::new(Cause::Other, cause);
        RefusedClient {
            time: Millis(number.into()),
            address,
            device: None,
            certificate: None,
            client_id: String::new(),
            masked_id: None,
            why,
        }
    }

    fn record(refusals: &RefusalLog, number: u32, cause: &str, now: u64) -> bool {
        let refusal = refusal(number, cause);
        let network = refusal.address.ip();
        refusals.record(refusal, network, now)
    }

    #[test]
    fn logging_is_limited_per_address_and_cause_and_in_total() {
        let refusals = RefusalLog::default();
        assert!(record(&refusals, 0, "slow", 5));
        let mut repeat = refusal(0, "slow");
        repeat.why = repeat.why.detailed("2 s");
        assert!(!refusals.record(repeat, Ipv4Addr::UNSPECIFIED.into(), 4 + LOG_INTERVAL_MS));
        assert!(record(&refusals, 0, "other", 5));
        assert!(record(&refusals, 0, "slow", 5 + LOG_INTERVAL_MS));
        let news =
            (1..100_000).filter(|number| record(&refusals, *number, "slow", 5 + LOG_INTERVAL_MS)).count();
        assert!((LOGGED_MAX - 2..LOGGED_MAX).contains(&news), "{news}");
        assert!(record(&refusals, 7, "slow", 5 + 2 * LOG_INTERVAL_MS));
    }

    #[test]
    fn the_most_recent_refusals_are_retained() {
        let refusals = RefusalLog::default();
        for number in 0..2_000 {
            record(&refusals, number, "x", 1);
        }
        let times: Vec<_> = refusals.last(2).into_iter().map(|refusal| refusal.time.0).collect();
        assert_eq!(times, [1_999, 1_998]);
        assert_eq!(refusals.last(usize::MAX).len(), RECENT_MAX);
    }

    #[test]
    fn retries_do_not_displace_other_clients() {
        let refusals = RefusalLog::default();
        record(&refusals, 1, "quiet", 1);
        let network = Ipv4Addr::LOCALHOST.into();
        let device =
            Some(QualifiedDevice { tenant: TenantName::default(), name: "d".parse().expect("a name") });
        for number in 0..2_000 {
            let retry = RefusedClient { client_id: number.to_string(), ..refusal(2, "noisy") };
            refusals.record(RefusedClient { device: device.clone(), ..retry.clone() }, network, 1);
            refusals.record(retry, network, 1);
        }
        assert_eq!(refusals.last(usize::MAX).len(), 2 + PER_SOURCE_MAX);
        assert_eq!(
            refusals.last(usize::MAX).pop().map(|oldest| oldest.why.summary),
            Some("quiet".to_owned())
        );
    }

    #[test]
    fn a_flood_in_one_tenant_does_not_displace_another() {
        let refusals = RefusalLog::default();
        for number in 0..3_000 {
            let tenant = if number < 3 { "quiet" } else { "noisy" };
            let device = Some(QualifiedDevice {
                tenant: tenant.parse().expect("a name"),
                name: format!("pump-{number}").parse().expect("a name"),
            });
            refusals.record(RefusedClient { device, ..refusal(number, "x") }, Ipv4Addr::LOCALHOST.into(), 1);
        }
        let times = |found: Vec<RefusedClient>| found.iter().map(|one| one.time.0).collect::<Vec<_>>();
        assert_eq!(times(refusals.last_of("quiet", 20)), [2, 1, 0]);
        assert_eq!(times(refusals.last(3)), [2_999, 2_998, 2_997]);
        assert_eq!(refusals.last(usize::MAX).len(), RECENT_MAX);
    }
}
