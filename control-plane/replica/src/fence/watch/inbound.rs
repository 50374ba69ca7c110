//! The inbound side of a broker's watch stream.
use std::sync::Arc;
use std::time::Duration;

use revoq_credentials::NodeId;
use revoq_credentials::limits::ADDRESS_BYTES_MAX;
use revoq_lease::IncarnationId;
use revoq_proto::NO_LINK_TO_MAX;
use revoq_proto::client::check_address;
use revoq_proto::v1::BrokerMessage;
use revoq_proto::v1::broker_message::{Hello, Message};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::debug;

use super::context::WatchContext;
use super::history::EpochChange;
use super::outbound::WatchStart;
use super::reports::AWAITS_REPORTS;
use super::watcher::{ACK_CUTS_MAX, BrokerWatcher};
use crate::clock::moment;
use crate::counts::LimitKind;

/// How long a broker may take to send its hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a broker's messages until either side ends the stream.
///
/// `opened` receives the result of the hello. `gone` is cancelled when the outbound side is dropped.
pub(crate) async fn inbound(
    context: Arc<WatchContext>,
    node: NodeId,
    messages: impl Stream<Item = Result<BrokerMessage, Status>> + Unpin,
    opened: oneshot::Sender<Result<WatchStart, Status>>,
    gone: CancellationToken,
) {
    let mut messages = messages;
    let opening = async {
        let hello = read_hello(timeout(HELLO_TIMEOUT, messages.next()).await.ok().flatten())?;
        open(&context, node, &hello).await
    };
    let Some(opening) = gone.run_until_cancelled(opening).await else { return };
    let watcher = opening.as_ref().ok().map(|opening| (Arc::clone(&opening.watcher), opening.change));
    if opened.send(opening).is_err() {
        debug!(node = node.0, "a broker disconnected before its stream started");
    }
    let Some((watcher, change)) = watcher else { return };
    let reason = tokio::select! {
        reason = read_messages(&context, &watcher, change, messages) => reason,
        () = gone.cancelled() => Status::cancelled("the broker disconnected"),
        () = watcher.closed.cancelled() => Status::cancelled("closed"),
    };
    debug!(node = node.0, reason = reason.message(), "closing a watch stream");
    watcher.close(reason);
    context.watchers.unregister(&watcher);
}

fn read_hello(first: Option<Result<BrokerMessage, Status>>) -> Result<Hello, Status> {
    match first {
        Some(Ok(BrokerMessage { message: Some(Message::Hello(hello)) })) => Ok(hello),
        Some(Err(status)) => Err(status),
        Some(Ok(_)) => Err(Status::invalid_argument("message: the first message must be hello")),
        None => Err(Status::deadline_exceeded("timed out waiting for the broker's hello")),
    }
}

async fn open(context: &WatchContext, node: NodeId, hello: &Hello) -> Result<WatchStart, Status> {
    let incarnation = IncarnationId::try_from(hello.incarnation.as_ref()).map_err(|_| {
        let length = hello.incarnation.len();
        Status::invalid_argument(format!("hello.incarnation has {length} bytes: it must have 16"))
    })?;
    check_mesh_address(&hello.address)?;
    context.admit(&hello.features)?;
    if context.stored.is_lost(hello.revision)? {
        context.reports.record_lost_view();
    }
    // Until the replay, a snapshot would remove later denials from a broker node that may still be serving.
    if let Some(reason) = context.stored.why_closed()? {
        context.watchers.record_waiting(node, &hello.features);
        return Err(Status::unavailable(reason));
    }
    let change = EpochChange::of(context, hello).await?;
    // A node that has reported opens its stream at revision 0, like one that has restarted.
    if hello.revision == 0
        && let Some(known) = context.stored.expected_reporters(context.clock.now())?
        && context.reports.delays(moment(), node, &known)
    {
        context.watchers.record_waiting(node, &hello.features);
        return Err(Status::unavailable(AWAITS_REPORTS));
    }
    let watcher = Arc::new(BrokerWatcher::new(node, incarnation, hello));
    context.watchers.register(&watcher)?;
    Ok(WatchStart { watcher, revision: hello.revision, change })
}

fn check_mesh_address(address: &str) -> Result<(), Status> {
    if address.is_empty() || (address.len() <= ADDRESS_BYTES_MAX && check_address(address).is_ok()) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "hello.address is not host:port, or has more than {ADDRESS_BYTES_MAX} bytes"
    )))
}

async fn read_messages(
    context: &WatchContext,
    watcher: &BrokerWatcher,
    mut change: EpochChange,
    mut messages: impl Stream<Item = Result<BrokerMessage, Status>> + Unpin,
) -> Status {
    while let Some(mut message) = messages.next().await {
        watcher.record_received();
        if let Ok(BrokerMessage { message: Some(message) }) = &mut message {
            change.filter(message);
        }
        if let Err(status) = message.and_then(|message| handle_message(context, watcher, message)) {
            return status;
        }
    }
    Status::cancelled("the broker closed its stream")
}

fn handle_message(
    context: &WatchContext,
    watcher: &BrokerWatcher,
    message: BrokerMessage,
) -> Result<(), Status> {
    context.admit(&watcher.features)?;
    match message.message {
        Some(Message::Renew(renew)) => {
            context.counts.limit(LimitKind::NoLinkTo, renew.no_link_to.len().saturating_sub(NO_LINK_TO_MAX));
            context.liaison.send(watcher.renew(renew));
        }
        Some(Message::Ack(ack)) => {
            context.counts.limit(LimitKind::AckCuts, ack.cuts.len().saturating_sub(ACK_CUTS_MAX));
            context.liaison.send(watcher.acknowledge(ack));
        }
        Some(Message::Farewell(_)) => context.liaison.send(watcher.farewell()),
        Some(Message::Usage(usage)) => context.usage.report(&usage, context.clock.now()),
        Some(Message::Sessions(reply)) => {
            context.counts.limit(LimitKind::AnswerSessions, watcher.reply(reply));
        }
        Some(Message::Tapped(tapped)) => context.taps.forward(watcher.node, tapped),
        Some(Message::Hello(_)) => return Err(Status::invalid_argument("message: hello was already sent")),
        // Possibly a message from a later release.
        None => debug!(node = watcher.node.0, "ignoring a message of an unknown kind"),
    }
    Ok(())
}
