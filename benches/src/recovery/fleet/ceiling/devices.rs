//! The commands and reads with which a broker node serves the devices of a fleet.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use revoq_message::{ClockEpoch, Message, MonotonicMillis};
use revoq_message_log::{
    ClaimCommand, Client, DetachCommand, Fingerprint, LogCommand, NodeToLeader, Outcome, Position,
    PublishCommand, Session, SubscribeCommand, Will, WillAuthorization,
};
use revoq_mqtt::Publish;
use revoq_proto::v1::message_reads_client::MessageReadsClient;
use revoq_proto::v1::messages_client::MessagesClient;
use revoq_proto::v1::{self, small_read::Read, small_reply::Reply};

use crate::client::message;
use crate::messaging::sessions::commands::{EXPIRY_S, terms};
use crate::servers::simulated_node::{SimulatedNode, encode};

pub(super) const TENANT: &str = "simulated";
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Devices that take each step together.
pub(super) struct DeviceBatch(pub(super) Vec<SimulatedDevice>);

#[derive(Clone, Default)]
pub(super) struct SimulatedDevice {
    name: String,
    session: Position,
    claim: Position,
    /// `None` until the device has subscribed.
    queue: Option<Position>,
}

impl DeviceBatch {
    pub(super) fn new(numbers: &[usize]) -> DeviceBatch {
        let device = |number| SimulatedDevice { name: format!("device-{number}"), ..Default::default() };
        DeviceBatch(numbers.iter().map(device).collect())
    }

    /// Connects with a will, subscribes, and publishes the retained status.
    pub(super) async fn connect(&mut self, node: &SimulatedNode) -> Result<()> {
        let claimed = node.submit(&[], self.each(SimulatedDevice::claim)).await?;
        let mut since = 0;
        for (device, (position, outcome)) in self.0.iter_mut().zip(claimed) {
            let Outcome::Claimed { session, claim, is_present } = outcome else {
                bail!("a claim failed: {outcome:?}")
            };
            ensure!(is_present == device.queue.is_some(), "the session of {} was lost", device.name);
            device.session = session;
            device.claim = claim;
            since = since.max(position.0);
        }
        if self.0[0].queue.is_some() {
            self.resume(node, since).await?;
        } else {
            self.subscribe(node).await?;
        }
        let published = node.submit(&[], self.each(SimulatedDevice::publish)).await?;
        ensure!(
            published.iter().all(|(_, outcome)| matches!(outcome, Outcome::Published(_))),
            "a status was refused"
        );
        Ok(())
    }

    /// Loses the connections, which publishes the wills.
    pub(super) async fn disconnect(&self, node: &SimulatedNode) -> Result<()> {
        let stops = self.each(|device| NodeToLeader::StopDelivery(Vec::from_iter(device.queue)));
        let detached = node.submit(&stops, self.each(SimulatedDevice::detach)).await?;
        ensure!(detached.iter().all(|(_, outcome)| *outcome == Outcome::Done), "a claim was lost");
        Ok(())
    }

    async fn subscribe(&mut self, node: &SimulatedNode) -> Result<()> {
        let subscribed = node.submit(&[], self.each(SimulatedDevice::subscribe)).await?;
        for (device, (_, outcome)) in self.0.iter_mut().zip(subscribed) {
            let Outcome::Subscribed { filter, .. } = outcome else {
                bail!("a subscription failed: {outcome:?}")
            };
            device.queue = filter;
        }
        Ok(())
    }

    /// Reads the sessions, their queues unless those are known to be empty, and the retained messages that the
    /// repeated SUBSCRIBE would get.
    async fn resume(&self, node: &SimulatedNode, at_least: u64) -> Result<()> {
        let sessions = read(node, self.each(|device| device.session_read(at_least))).await?;
        node.submit(
            &self.each(|device| NodeToLeader::StartDelivery(Vec::from_iter(device.queue))),
            Vec::new(),
        )
        .await?;
        if !sessions.iter().all(|reply| matches!(reply, Reply::Session(session) if session.floor >= at_least))
        {
            let page = v1::PageRequest { tenant: TENANT.to_owned(), at_least, ..Default::default() };
            let pages = self.each(|device| v1::PageRequest { session: device.session.0, ..page.clone() });
            MessagesClient::new(node.replica.clone()).pages(v1::PagesRequest { pages }).await?;
        }
        read(node, self.each(|device| Read::Retained(retained_read(device.filter(), 1)))).await.map(drop)
    }

    fn each<T>(&self, map: impl Fn(&SimulatedDevice) -> T) -> Vec<T> {
        self.0.iter().map(map).collect()
    }
}

impl SimulatedDevice {
    fn claim(&self) -> Vec<u8> {
        encode(&LogCommand::Claim(ClaimCommand {
            client: self.client(),
            clean_start: false,
            expiry_s: EXPIRY_S,
            fingerprints: vec![Fingerprint(revoq_credentials::Fingerprint::of(self.name.as_bytes()).0)],
            revision: 0,
            will: Some(Will { message: &self.status("offline"), delay_s: 0 }),
            until: None,
            denied_will: None,
            yields_after: None,
            origin: None,
            connections_max: None,
        }))
    }

    fn subscribe(&self) -> Vec<u8> {
        let session = self.session();
        let filter = &self.filter();
        let terms = &terms();
        encode(&LogCommand::Subscribe(SubscribeCommand { session, filter, terms, group: None }))
    }

    fn publish(&self) -> Vec<u8> {
        encode(&LogCommand::Publish(PublishCommand {
            tenant: TENANT,
            session: Some(self.session()),
            packet_id: 0,
            message: &self.status("online"),
            groups: Vec::new(),
            claimant: None,
            routed_groups: None,
            must_retain: Some(true),
        }))
    }

    fn detach(&self) -> Vec<u8> {
        encode(&LogCommand::Detach(DetachCommand {
            client: self.client(),
            claim: self.claim,
            expiry_s: EXPIRY_S,
            is_will_void: false,
            streams_opened: 0,
            will_check: Some(WillAuthorization::AuthorizedUntil(u64::MAX)),
            reason: Some("connection_lost"),
            detail: None,
            cause: None,
        }))
    }

    fn session_read(&self, at_least: u64) -> Read {
        let tenant = TENANT.to_owned();
        let device = self.name.clone();
        let client_id = self.name.clone();
        let session = self.session.0;
        Read::Session(v1::ResumeRequest {
            tenant,
            session,
            at_least,
            device,
            client_id,
            is_paged: true,
            ..Default::default()
        })
    }

    fn status(&self, payload: &'static str) -> Vec<u8> {
        let topic = format!("status/{}", self.name).parse().expect("a topic");
        let mut bytes = Vec::new();
        let publish = Publish { retain: true, ..message(topic, payload) };
        Message::new(publish, MonotonicMillis(0)).encode(ClockEpoch(0), &mut bytes);
        bytes
    }

    fn filter(&self) -> String {
        format!("command/{}/#", self.name)
    }

    fn client(&self) -> Client<'_> {
        Client { tenant: TENANT, device: &self.name, id: &self.name }
    }

    fn session(&self) -> Session<'_> {
        Session { tenant: TENANT, number: self.session, claim: self.claim }
    }
}

/// Counts the retained statuses that are `online`.
pub(super) async fn count_online(node: &SimulatedNode) -> Result<usize> {
    let mut request = retained_read("status/+".to_owned(), 0);
    let mut online = 0;
    loop {
        let page = MessagesClient::new(node.replica.clone()).retained(request.clone()).await?.into_inner();
        for mut retained in page.messages {
            online +=
                usize::from(Message::decode(&mut retained.message, ClockEpoch(0))?.payload() == "online");
        }
        if page.next.is_empty() {
            return Ok(online);
        }
        request.after = page.next;
        request.at = page.at;
        request.is_current = false;
    }
}

fn retained_read(filter: String, messages_max: u32) -> v1::RetainedRequest {
    v1::RetainedRequest {
        tenant: TENANT.to_owned(),
        filter,
        is_current: true,
        messages_max,
        ..Default::default()
    }
}

async fn read(node: &SimulatedNode, reads: Vec<Read>) -> Result<Vec<Reply>> {
    let reads: Vec<_> = reads.into_iter().map(|read| v1::SmallRead { read: Some(read) }).collect();
    loop {
        match MessageReadsClient::new(node.replica.clone())
            .read(v1::SmallReadsRequest { reads: reads.clone() })
            .await
        {
            // The replica is behind.
            Err(status) if status.code() == tonic::Code::Unavailable => tokio::time::sleep(RETRY_DELAY).await,
            reply => {
                let replies = reply?.into_inner().replies.into_iter();
                return replies.map(|one| one.reply.context("a read failed")).collect();
            }
        }
    }
}
