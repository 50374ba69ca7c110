//! Invariants checked after every entry: related rows are consistent, and the counters are correct.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::Decode;
use revoq_message_log::quota::MESSAGE_OVERHEAD;
use revoq_message_log::{Fingerprint, Position, Process, query};
use revoq_rows::{MemoryStore, decode_row};

/// The fields of a session that other rows duplicate.
#[derive(Decode)]
struct SessionRow {
    #[n(0)]
    number: Position,
    #[n(2)]
    holder: Option<Process>,
    #[n(5)]
    due: Option<u64>,
    #[n(6)]
    fingerprints: Vec<Fingerprint>,
}

#[derive(Decode)]
struct DeliveryProgressRow {
    #[n(1)]
    floor: Position,
    #[n(2)]
    finished: Vec<Position>,
}

#[derive(Decode)]
struct SubscriptionRow {
    #[n(1)]
    filter: Option<Position>,
    #[n(3)]
    group: Option<u64>,
    #[n(5)]
    fetched: Option<Position>,
}

#[derive(Decode)]
struct SharedSubscriptionRow {
    #[n(1)]
    members: usize,
    #[n(2)]
    present: usize,
}

#[derive(Decode)]
struct QueueRow {
    #[n(0)]
    number: Position,
    #[n(1)]
    subscribers: u64,
    #[n(2)]
    only: Option<Position>,
    #[n(4)]
    first: Position,
    #[n(6)]
    counters: Option<QueueCounters>,
}

#[derive(Decode)]
struct QueueCounters {
    #[n(0)]
    bytes: u64,
    #[n(1)]
    bytes_before: u64,
}

#[derive(Decode)]
struct MessageRow<'b> {
    #[n(1)]
    filters: Vec<QueueMembership>,
    #[cbor(b(2), with = "minicbor::bytes")]
    message: &'b [u8],
}

#[derive(Decode)]
struct QueueMembership {
    #[n(0)]
    filter: Position,
}

#[derive(Decode)]
struct RetainedRow<'b> {
    #[cbor(b(1), with = "minicbor::bytes")]
    message: &'b [u8],
}

#[derive(Decode)]
struct FilterShapesRow {
    #[n(0)]
    shapes: Vec<(String, u64)>,
}

/// Rows by tenant (empty for rows without one) and table, with both removed from the keys.
type RowsByTable<'a> = BTreeMap<(&'a str, u8), BTreeMap<&'a [u8], &'a [u8]>>;

struct TenantChecker<'a> {
    name: &'a str,
    tables: &'a RowsByTable<'a>,
}

pub(crate) fn check(store: &MemoryStore) {
    let mut tables = RowsByTable::new();
    for (key, value) in store.rows() {
        let end = key.iter().position(|byte| *byte == 0).expect("a zero byte ends the tenant's name");
        let tenant = str::from_utf8(&key[..end]).expect("tenant names are UTF-8");
        tables.entry((tenant, key[end + 1])).or_default().insert(&key[end + 2..], value);
    }
    let names: BTreeSet<&str> =
        tables.keys().map(|(name, _)| *name).filter(|name| !name.is_empty()).collect();
    let mut indexed = BTreeSet::new();
    for name in names {
        let tenant = TenantChecker { name, tables: &tables };
        tenant.check_usage(store);
        tenant.check_queues();
        tenant.check_queue_counters();
        tenant.check_filters();
        tenant.check_groups();
        tenant.check_sessions(&mut indexed);
    }
    let indexes = b"HKD".iter().copied().flat_map(|table| {
        let rows = tables.get(&("", table)).into_iter().flatten();
        rows.map(move |(key, _)| (table, key.to_vec()))
    });
    // The other timers are for purged credentials and messages.
    let is_of_session = |(table, key): &(u8, Vec<u8>)| {
        *table != b'D' || key[8..].split(|byte| *byte == 0).nth(1).is_some_and(|rest| rest.starts_with(b"S"))
    };
    assert_eq!(
        indexes.filter(is_of_session).collect::<BTreeSet<_>>(),
        indexed,
        "the indexes match the sessions"
    );
}

fn number(bytes: &[u8]) -> Position {
    Position(u64::from_be_bytes(*bytes.first_chunk().expect("a number")))
}

impl TenantChecker<'_> {
    fn table(&self, table: u8) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.tables.get(&(self.name, table)).into_iter().flatten().map(|(key, value)| (*key, *value))
    }

    fn rows<'a, T: Decode<'a, ()>>(&'a self, table: u8) -> impl Iterator<Item = (&'a [u8], T)> {
        self.table(table).map(|(key, value)| (key, decode_row(key, value).expect("the row is valid")))
    }

    fn check_usage(&self, store: &MemoryStore) {
        let usage = query::tenant_usage(store, self.name).expect("the read succeeds");
        let queued = self.rows::<MessageRow<'_>>(b'M').map(|(_, row)| row.message.len() as u64);
        let queued = queued.chain(self.table(b'K').map(|(_, copy)| copy.len() as u64));
        let retained = self.rows::<RetainedRow<'_>>(b'R').map(|(_, row)| row.message.len() as u64);
        let queued: Vec<_> = queued.collect();
        let retained: Vec<_> = retained.collect();
        assert_eq!(usage.sessions, self.table(b'S').count() as u64, "sessions");
        assert_eq!(
            (usage.queued, usage.queued_bytes),
            (queued.len() as u64, queued.iter().sum()),
            "messages"
        );
        assert_eq!(
            (usage.retained, usage.retained_bytes),
            (retained.len() as u64, retained.iter().sum()),
            "retained messages"
        );
    }

    /// Checks that each message is in at least one queue, and that each queue entry has its message.
    fn check_queues(&self) {
        let queues: BTreeSet<_> = self.table(b'Q').map(|(key, _)| (number(key), number(&key[8..]))).collect();
        let mut named = BTreeSet::new();
        for (key, row) in self.rows::<MessageRow<'_>>(b'M') {
            let places = row.filters.iter().map(|queued| (queued.filter, number(key)));
            let places: Vec<_> = places.filter(|place| queues.contains(place)).collect();
            assert!(!places.is_empty(), "message {} is in no queue", number(key));
            named.extend(places);
        }
        assert_eq!(queues, named, "each queue entry has its message");
        let filters = b"FB".iter().copied().flat_map(|table| self.rows::<QueueRow>(table));
        let fetched = self.rows::<SubscriptionRow>(b'U').filter_map(|(_, row)| row.fetched);
        let filters = filters.map(|(_, row)| row.number).chain(fetched);
        let filters: BTreeSet<_> = filters.chain(self.table(b'G').map(|(key, _)| number(key))).collect();
        assert!(queues.iter().all(|(filter, _)| filters.contains(filter)), "each queue will be emptied");
    }

    /// Checks that each queue's byte count covers its entries.
    fn check_queue_counters(&self) {
        let cost = |row: &MessageRow<'_>| row.message.len() as u64 + MESSAGE_OVERHEAD;
        let costs: BTreeMap<_, _> = self.rows(b'M').map(|(key, row)| (number(key), cost(&row))).collect();
        for (_, row) in b"FBT".iter().copied().flat_map(|table| self.rows::<QueueRow>(table)) {
            let Some(counters) = row.counters else { continue };
            let mut offset = counters.bytes_before;
            for (key, entry) in self.table(b'Q').filter(|(key, _)| number(key) == row.number) {
                // Entries from before quotas were in force have no byte count.
                let Ok((_, before, _)) = decode_row::<(u64, u64, u64)>(key, entry) else { continue };
                assert!(before >= offset && number(&key[8..]) >= row.first, "the entry is counted");
                offset = before + costs[&number(&key[8..])];
            }
            assert!(offset <= counters.bytes, "the newest entry is counted");
        }
    }

    fn check_filters(&self) {
        let mut subscribers = BTreeMap::<(Position, &[u8]), BTreeSet<Position>>::new();
        for (key, row) in self.rows::<SubscriptionRow>(b'U') {
            if let Some(filter) = row.filter.filter(|_| row.group.is_none()) {
                subscribers.entry((filter, &key[8..])).or_default().insert(number(key));
            }
        }
        let mut shapes = BTreeMap::new();
        let mut filters = BTreeSet::new();
        for (key, row) in self.rows::<QueueRow>(b'F') {
            let sessions = subscribers.get(&(row.number, key)).expect("each filter has a subscriber");
            let only = sessions.first().copied().filter(|_| sessions.len() == 1);
            assert_eq!((row.subscribers, row.only), (sessions.len() as u64, only), "subscribers");
            let level = |level: &[u8]| if level == b"+" || level == b"#" { level[0] as char } else { 'n' };
            let mut levels = key.split(|byte| *byte == b'/');
            let prefix = levels.by_ref().take(if key.starts_with(b"$share/") { 2 } else { 0 });
            let mut shape: String = prefix.map(|name| name.escape_ascii().to_string() + "/").collect();
            shape.extend(levels.map(level));
            *shapes.entry(shape).or_insert(0) += 1;
            filters.insert((row.number, key));
        }
        assert!(subscribers.keys().eq(&filters), "each queue has its filter");
        let known = self.rows::<FilterShapesRow>(b'X').flat_map(|(_, row)| row.shapes).collect();
        assert_eq!(shapes, known, "shapes");
        let known = self.table(b'V').map(|(key, _)| (number(key), number(&key[8..])));
        let each =
            subscribers.iter().flat_map(|((filter, _), sessions)| sessions.iter().map(|one| (*filter, *one)));
        assert_eq!(known.collect::<BTreeSet<_>>(), each.collect::<BTreeSet<_>>(), "subscriber index");
    }

    /// Checks the members of shared subscriptions, and which of them are connected.
    fn check_groups(&self) {
        let of = |key: &[u8]| (u64::from_be_bytes(*key.first_chunk().expect("a group")), number(&key[8..]));
        let members = self.rows::<QueueRow>(b'B').filter(|(_, row)| row.subscribers > 0);
        let members: BTreeMap<_, _> = members.map(|(key, row)| (of(key), row.only)).collect();
        let subscribed = self.rows::<SubscriptionRow>(b'U');
        let subscribed = subscribed
            .filter_map(|(key, row)| Some(((row.group?, row.filter?), Some(number(key)))))
            .collect();
        assert_eq!(members, subscribed, "the members match the shared subscriptions");
        let present: BTreeSet<_> = self.table(b'Y').map(|(key, _)| of(key)).collect();
        let held = self.rows::<SessionRow>(b'S').filter(|(_, row)| row.holder.is_some());
        let held: BTreeSet<_> = held.map(|(_, row)| row.number).collect();
        let is_held = |session: &Option<Position>| session.is_some_and(|session| held.contains(&session));
        let connected = members.iter().filter(|(_, session)| is_held(session)).map(|(member, _)| *member);
        let connected = connected.collect();
        let members = members.keys().copied().collect::<BTreeSet<_>>();
        assert_eq!(present, connected, "connected members");
        let mut groups = BTreeSet::new();
        for (key, row) in self.rows::<SharedSubscriptionRow>(b'C') {
            let group = u64::from_be_bytes(*key.first_chunk().expect("a group"));
            let count = |all: &BTreeSet<(u64, Position)>| all.iter().filter(|(of, _)| *of == group).count();
            assert_eq!((row.members, row.present), (count(&members), count(&present)), "members of {group}");
            groups.insert(group);
        }
        assert!(members.iter().all(|(group, _)| groups.contains(group)), "each member has its group");
    }

    /// Checks that every per-session row belongs to an existing session.
    fn check_sessions(&self, indexed: &mut BTreeSet<(u8, Vec<u8>)>) {
        let mut numbers = BTreeSet::new();
        for (key, row) in self.rows::<SessionRow>(b'S') {
            assert!(numbers.insert(row.number), "session numbers are unique");
            let key = [self.name.as_bytes(), b"\0S", key].concat();
            let used = row.fingerprints.iter().map(|fingerprint| (b'K', fingerprint.0.to_vec()));
            let held = row
                .holder
                .map(|holder| (b'H', [&holder.node.to_be_bytes()[..], &holder.incarnation].concat()));
            let due = row.due.map(|due| (b'D', due.to_be_bytes().to_vec()));
            let all = used.chain(held).chain(due);
            indexed.extend(all.map(|(table, prefix)| (table, [prefix, key.clone()].concat())));
        }
        let cluster = TenantChecker { name: "", tables: self.tables };
        let webhooks = cluster.rows::<revoq_message_log::webhook::WebhookSubscription>(b'W');
        numbers.extend(webhooks.filter(|(_, row)| row.id.tenant == self.name).map(|(_, row)| row.queue));
        let ended: BTreeSet<_> = self.table(b'Z').map(|(key, _)| number(key)).collect();
        let target = [self.name.as_bytes(), b"\0Z"].concat();
        let has_timer = cluster.table(b'D').any(|(key, _)| key[8..] == target);
        assert!(ended.is_empty() || has_timer, "the rows of ended sessions will be removed");
        for table in *b"PIUT" {
            let of_session = |(key, _): (&[u8], &[u8])| {
                numbers.contains(&number(key)) || (table != b'P' && ended.contains(&number(key)))
            };
            assert!(
                self.table(table).all(of_session),
                "table {} has rows of a session that has ended",
                char::from(table)
            );
        }
        for (_, row) in self.rows::<DeliveryProgressRow>(b'P') {
            assert!(row.finished.iter().all(|position| *position > row.floor), "listed below the floor");
            assert!(row.finished.is_sorted_by(|one, next| one < next), "sorted and distinct");
        }
    }
}
