//! Predicts the rows that connects, disconnects and retained messages read. A wrong prediction costs only time.

use std::collections::BTreeMap;

use bytes::Bytes;
use minicbor::Decoder;
use revoq_mqtt::Topic;
use revoq_rows::{FetchRows, decode};

use super::{next_command, publishing, wills};
use crate::records::{FilterShapesRow, PendingWillRow, SessionRow, UnconfirmedWillRow};
use crate::topics::TopicLevels;
use crate::{LogCommand, MessageLogEntry, keys};

/// The filters that are read for one topic.
const FILTERS_MAX: usize = 4;
/// A larger row is not inspected.
const ROW_BYTES_MAX: usize = 4096;

/// Passes the keys of rows that [`apply`](super::apply) will probably read to `fetch`: first those that the
/// commands name, and then those that these rows refer to.
pub fn prefetch(entry: &Bytes, fetch: &mut FetchRows<'_>) {
    let Ok(parsed) = decode::<MessageLogEntry<'_>>(entry) else { return };
    let mut wanted = WantedRows::default();
    for batch in &parsed.batches {
        let mut decoder = Decoder::new(batch.commands);
        while let Ok(Some(command)) = next_command(&mut decoder) {
            wanted.add_command(entry, &command);
        }
    }
    fetch(std::mem::take(&mut wanted.keys), &mut |key, row| _ = wanted.add_row(key, row));
    fetch(wanted.topics.keys().map(|tenant| keys::shapes(tenant)).collect(), &mut |key, row| {
        _ = wanted.add_row(key, row);
    });
    fetch(wanted.keys, &mut |_, _| {});
}

/// Whether a key is written at most once, so that a store cannot have an earlier value of it.
#[must_use]
pub fn is_written_once(key: &[u8]) -> bool {
    keys::is_fired_will(key)
}

/// Whether a key is that of a session, its delivery progress or a retained message. A reconnect reads these rows.
#[must_use]
pub fn is_worth_caching(key: &[u8]) -> bool {
    keys::table(key).is_some_and(|table| matches!(table, b'S' | b'P' | b'R'))
}

#[derive(Default)]
struct WantedRows {
    keys: Vec<Vec<u8>>,
    /// The topics to match against filters, by tenant.
    topics: BTreeMap<String, Vec<Topic>>,
}

impl WantedRows {
    fn add_command(&mut self, entry: &Bytes, command: &LogCommand<'_>) {
        match command {
            LogCommand::Claim(claim) => {
                self.keys.extend(claim.fingerprints.iter().map(keys::purged));
                self.add_client(keys::session(&claim.client));
                // Such a client usually ends the offline session of its previous connection.
                if claim.clean_start && claim.expiry_s > 0 {
                    self.keys.push(keys::last_disconnect(claim.client.tenant, claim.client.device));
                }
            }
            LogCommand::Detach(detach) => self.add_client(keys::session(&detach.client)),
            LogCommand::ConfirmWill(will) => self.keys.push(keys::unconfirmed_will(*will)),
            LogCommand::DecideWills(decisions) => {
                self.keys.extend(decisions.iter().map(|one| keys::pending_will(one.will)));
            }
            LogCommand::Subscribe(subscribe) => {
                let tenant = subscribe.session.tenant;
                let number = subscribe.session.number;
                let filter = subscribe.filter;
                self.keys.extend([keys::subscription(tenant, number, filter), keys::filter(tenant, filter)]);
                self.keys.push(keys::progress(tenant, number));
            }
            LogCommand::Publish(publish) => {
                let message = publishing::parse(&entry.slice_ref(publish.message));
                if let Some(message) = message.filter(revoq_message::Message::retain) {
                    self.keys.extend(
                        publish.session.map(|session| keys::progress(session.tenant, session.number)),
                    );
                    self.add_message(publish.tenant, &message);
                }
            }
            _ => {}
        }
    }

    fn add_client(&mut self, session: Vec<u8>) {
        self.keys.extend(keys::handover(&session));
        self.keys.push(session);
    }

    fn add_message(&mut self, tenant: &str, message: &revoq_message::Message) {
        self.keys.extend(message.retain().then(|| keys::retained(tenant, message.topic().as_bytes())));
        self.topics.entry(tenant.to_owned()).or_default().push(message.topic().clone());
    }

    fn add_row(&mut self, key: &[u8], row: &[u8]) -> Option<()> {
        match keys::table(key).filter(|_| row.len() <= ROW_BYTES_MAX)? {
            b'S' => {
                let tenant = keys::tenant(key).ok()?;
                let session = decode::<SessionRow>(row).ok()?;
                self.keys.push(keys::progress(tenant, session.number));
                self.add_message(tenant, &publishing::parse(&session.will?.message.into())?);
            }
            b'J' => {
                let PendingWillRow { tenant, author, message } = decode(row).ok()?;
                self.add_message(&tenant, &publishing::parse(&message.into())?);
                self.keys.extend(keys::handover(&wills::session_key(&tenant, &author?)));
            }
            b'L' => {
                let author = decode::<UnconfirmedWillRow<'_>>(row).ok()?.author?.0;
                self.keys.extend([keys::handover(&author).ok()?, keys::presence(&author).ok()?]);
            }
            b'X' => {
                let tenant = keys::tenant(key).ok()?;
                let shapes = decode::<FilterShapesRow>(row).ok()?.shapes;
                for levels in self.topics.get(tenant)?.iter().map(TopicLevels::of) {
                    for (shape, _) in shapes.iter().filter(|(shape, _)| levels.fit(shape)).take(FILTERS_MAX) {
                        let mut filter = keys::filters(tenant);
                        levels.put_filter(shape, &mut filter);
                        self.keys.push(filter);
                    }
                }
            }
            _ => {}
        }
        Some(())
    }
}
