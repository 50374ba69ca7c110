//! `revoqctl watch`: streams credential changes.
use std::time::Duration;

use clap::Args;
use revoq_proto::WATCH_REVISION;
use revoq_proto::v1::WatchRequest;
use revoq_proto::v1::credentials_client::CredentialsClient;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::api::{ControlPlaneClient, is_transient};
use crate::app::CommandContext;
use crate::error::Error;
use crate::view::CredentialEvent;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Print credential changes as they happen, until Ctrl-C
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Start with the events after this revision [default: new events only]
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    pub after: u64,
    /// Exit after this many events
    #[arg(long, value_name = "NUMBER")]
    pub count: Option<u64>,
}

/// Runs the command, failing over between replicas without missing events.
///
/// # Errors
/// [`Error::Status`] if no replica responds within the timeout.
pub async fn run(app: &mut CommandContext<'_>, arguments: &WatchArgs) -> Result<(), Error> {
    let api = app.api()?;
    let mut position =
        WatchPosition { after: arguments.after, left: arguments.count, last_contact: Instant::now() };
    while position.left != Some(0) {
        let Err(WatchStreamError { status, address }) = follow(app, &api, &mut position).await? else {
            break;
        };
        fail_over(app, &api, &address, status, position.last_contact).await?;
    }
    Ok(())
}

/// Selects another replica after the stream from `address` ended with `status`, and pauses before the retry.
/// Fails if the status is not transient, or if the timeout has passed since `last_contact`.
pub(crate) async fn fail_over(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    address: &str,
    status: Status,
    last_contact: Instant,
) -> Result<(), Error> {
    api.channel().failed(address);
    if !is_transient(&status) || last_contact.elapsed() > api.timeout() {
        return Err(status.into());
    }
    app.note(&format!("{address}: {}; trying another replica", status.message()));
    sleep(RETRY_PAUSE).await;
    Ok(())
}

struct WatchPosition {
    after: u64,
    left: Option<u64>,
    last_contact: Instant,
}

impl WatchPosition {
    /// Records the revision at which the first stream starts, so that a failover misses no events.
    fn begin(&mut self, answer: &MetadataMap) {
        let begun = answer.get(WATCH_REVISION).and_then(|value| value.to_str().ok()?.parse().ok());
        if self.after == 0 {
            self.after = begun.unwrap_or_default();
        }
    }
}

struct WatchStreamError {
    status: Status,
    address: String,
}

/// Follows one stream. The outer error is local; the inner error comes from the replica.
async fn follow(
    app: &mut CommandContext<'_>,
    api: &ControlPlaneClient,
    position: &mut WatchPosition,
) -> Result<Result<(), WatchStreamError>, Error> {
    let (address, channel) = api.channel().responsive().await;
    let stop = |status| WatchStreamError { status, address: address.to_owned() };
    let answer = CredentialsClient::new(channel).watch(WatchRequest { revision: position.after }).await;
    let mut events = match answer {
        Ok(answer) => {
            position.begin(answer.metadata());
            answer.into_inner()
        }
        Err(status) => return Ok(Err(stop(status))),
    };
    position.last_contact = Instant::now();
    while position.left != Some(0) {
        let message = events.message().await;
        position.last_contact = Instant::now();
        let event = match message {
            Ok(Some(event)) => CredentialEvent::from(event),
            Ok(None) => return Ok(Err(stop(Status::unavailable("the stream ended")))),
            Err(status) => return Ok(Err(stop(status))),
        };
        position.after = event.revision;
        // In a tenant's stream, such an event only marks the position.
        if event.action.is_empty() {
            continue;
        }
        position.left = position.left.map(|left| left - 1);
        app.output.streamed(&event, || event.text())?;
    }
    Ok(Ok(()))
}
