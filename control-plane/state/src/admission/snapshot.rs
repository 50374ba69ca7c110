//! The snapshot: the changes from which a broker builds its view.

use revoq_credentials::{Authority, AuthorityView, Change, LabelChange, Millis, Peer, State, Tenant};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::cluster::query::{drained, nodes, settings, ticket_keys};
use crate::keys::{table, tenant_of};
use crate::read::successor;
use crate::revocation::query::horizon;
use crate::{authorities, certificates, cluster, policies, read, revocation, tenants};

/// Where the next part of a snapshot begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotCursor {
    table: SnapshotTable,
    from: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SnapshotTable {
    Tenants,
    Authorities,
    Intermediates,
    RevokedSerials,
    IssuerHolds,
    Denied,
    Devices,
    Lineages,
    Policies,
    Attachments,
    TopicMaps,
    Settings,
}

impl SnapshotCursor {
    fn start(table: SnapshotTable) -> SnapshotCursor {
        SnapshotCursor { table, from: table.key().to_vec() }
    }
}

impl SnapshotTable {
    fn key(self) -> [u8; 2] {
        match self {
            SnapshotTable::Tenants => tenants::keys::TENANTS,
            SnapshotTable::Authorities => authorities::keys::AUTHORITIES,
            SnapshotTable::Intermediates => authorities::keys::ANNOUNCED_INTERMEDIATES,
            SnapshotTable::RevokedSerials => revocation::keys::REVOKED_SERIALS,
            SnapshotTable::IssuerHolds => revocation::keys::ISSUER_HOLDS,
            SnapshotTable::Denied => revocation::keys::DENIED,
            SnapshotTable::Devices => revocation::keys::DENIED_DEVICES,
            SnapshotTable::Lineages => certificates::keys::LINEAGE_VIEW,
            SnapshotTable::Policies => policies::keys::POLICIES,
            SnapshotTable::Attachments => policies::keys::ATTACHMENTS,
            SnapshotTable::TopicMaps => policies::keys::TOPIC_MAPS,
            SnapshotTable::Settings => cluster::keys::NODE_SETTINGS,
        }
    }

    fn next(self) -> Option<SnapshotTable> {
        match self {
            SnapshotTable::Tenants => Some(SnapshotTable::Authorities),
            SnapshotTable::Authorities => Some(SnapshotTable::Intermediates),
            SnapshotTable::Intermediates => Some(SnapshotTable::RevokedSerials),
            SnapshotTable::RevokedSerials => Some(SnapshotTable::IssuerHolds),
            SnapshotTable::IssuerHolds => Some(SnapshotTable::Denied),
            SnapshotTable::Denied => Some(SnapshotTable::Devices),
            SnapshotTable::Devices => Some(SnapshotTable::Lineages),
            SnapshotTable::Lineages => Some(SnapshotTable::Policies),
            SnapshotTable::Policies => Some(SnapshotTable::Attachments),
            SnapshotTable::Attachments => Some(SnapshotTable::TopicMaps),
            SnapshotTable::TopicMaps => Some(SnapshotTable::Settings),
            SnapshotTable::Settings => None,
        }
    }

    /// Converts a row to a change for broker nodes. A deleted tenant yields none.
    fn change(self, key: &[u8], bytes: &[u8]) -> Result<Option<Change>, ReadError> {
        Ok(match self {
            SnapshotTable::Tenants => {
                let Tenant { name, status, created } = decode_row(key, bytes)?;
                let change = Change::Tenant { name, state: status.state, created };
                (status.state != State::Deleted).then_some(change)
            }
            SnapshotTable::Authorities => {
                Some(Change::Authority(AuthorityView::from(&decode_row::<Authority>(key, bytes)?)))
            }
            SnapshotTable::Intermediates => Some(Change::Intermediate(decode_row(key, bytes)?)),
            SnapshotTable::RevokedSerials => Some(Change::SerialRevoked(decode_row(key, bytes)?)),
            SnapshotTable::IssuerHolds => Some(Change::IssuerHold(decode_row(key, bytes)?)),
            SnapshotTable::Denied => Some(Change::Denied(decode_row(key, bytes)?)),
            SnapshotTable::Devices => Some(Change::Device(decode_row(key, bytes)?)),
            SnapshotTable::Lineages => Some(Change::Lineage(decode_row(key, bytes)?)),
            SnapshotTable::Policies => Some(Change::Policy(tenant_of(key)?, decode_row(key, bytes)?)),
            SnapshotTable::TopicMaps => Some(Change::TopicMap(tenant_of(key)?, decode_row(key, bytes)?)),
            SnapshotTable::Settings => {
                let (key, value) = decode_row(key, bytes)?;
                Some(Change::Setting { key, value })
            }
            SnapshotTable::Attachments => {
                let (attachment, policy) = decode_row(key, bytes)?;
                Some(Change::Attached(tenant_of(key)?, policy, attachment))
            }
        })
    }
}

/// Returns one part of the snapshot, with about `limit` changes, and the cursor for the next part (`None`
/// after the last). Pass `None` for the first part, which also contains the settings, horizon, ticket keys,
/// peers and drain requests. All parts must be read from the same reader.
pub fn snapshot(
    reader: &dyn Reader,
    cursor: Option<SnapshotCursor>,
    limit: usize,
) -> Result<(Vec<Change>, Option<SnapshotCursor>), ReadError> {
    let mut changes = Vec::new();
    let cursor = match cursor {
        Some(cursor) => cursor,
        None => {
            changes = unpaged(reader)?;
            SnapshotCursor::start(SnapshotTable::Tenants)
        }
    };
    let limit = limit.max(1);
    let (_, to) = revoq_rows::prefix(table(cursor.table.key()));
    let rows = reader.scan(&cursor.from, &to, limit)?;
    let exhausted = rows.len() < limit;
    let mut from = cursor.from;
    for (key, bytes) in rows {
        changes.extend(cursor.table.change(&key, &bytes)?);
        from = successor(&key);
    }
    let next = if exhausted {
        cursor.table.next().map(SnapshotCursor::start)
    } else {
        Some(SnapshotCursor { table: cursor.table, from })
    };
    Ok((changes, next))
}

fn unpaged(reader: &dyn Reader) -> Result<Vec<Change>, ReadError> {
    let settings = settings(reader)?;
    let settings = settings.iter().map(|(key, value)| Change::Setting { key: key.to_owned(), value });
    let nodes = nodes(reader)?;
    let peers = nodes.iter().filter_map(Peer::of).map(Change::Peer);
    let drained = drained(reader)?.into_iter().map(Change::Drained);
    let ticket_keys = ticket_keys(reader)?.map(Change::TicketKeys);
    // Broker nodes that do not support this change never receive it: the horizon moves only after the feature
    // that introduced it is in use.
    let horizon = Some(horizon(reader)?).filter(|time| *time > Millis(0)).map(Change::Horizon);
    let labels = read::row(reader, &tenants::keys::labels_changed())?;
    let labels = labels.map(|revision| Change::Labels(LabelChange { revision, device: None }));
    let denial = crate::format::has_safe_defaults(reader)?.then_some(Change::DenialByDefault);
    Ok(settings
        .chain(denial)
        .chain(labels)
        .chain(horizon)
        .chain(ticket_keys)
        .chain(peers)
        .chain(drained)
        .collect())
}
