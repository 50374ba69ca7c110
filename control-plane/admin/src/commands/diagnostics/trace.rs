//! `revoqctl device trace`: streams the handshakes, packets and decisions of connections.
use std::time::Duration;

use clap::{ArgGroup, Args};
use revoq_credentials::DeviceName;
use revoq_proto::v1;
use revoq_proto::v1::diagnostics_client::DiagnosticsClient;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use crate::app::CommandContext;
use crate::commands::arguments::ttl_ms;
use crate::commands::revocation::watch::fail_over;
use crate::error::Error;
use crate::parse;
use crate::view::{TraceEvent, TraceStatus, plural};

/// The arguments of `device trace`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("traced").required(true)))]
pub struct TraceArgs {
    /// The device's name
    #[arg(group = "traced")]
    pub name: Option<DeviceName>,
    /// Trace the connections with this client id instead
    #[arg(long, group = "traced", value_name = "ID")]
    pub client_id: Option<String>,
    /// Trace the connections from this IP address or range instead, such as 192.0.2.0/24
    #[arg(long, group = "traced", value_name = "IP|RANGE")]
    pub address: Option<String>,
    /// End the trace after this duration, at most 1h
    #[arg(long = "for", default_value = "5m", value_name = "DURATION", value_parser = parse::duration)]
    pub time: Duration,
}

/// Streams events until the trace ends. If the replica fails, another one traces for the remaining time.
pub(crate) async fn run(app: &mut CommandContext<'_>, arguments: TraceArgs) -> Result<(), Error> {
    let TraceArgs { name, client_id, address, time } = arguments;
    if time.as_millis() == 0 {
        return Err(Error::Usage("--for must be greater than zero".to_owned()));
    }
    let api = app.api()?;
    let tenant = if name.is_some() { Some(app.tenant().await?) } else { app.scope().await? };
    let mut request = v1::TraceRequest {
        tenant: tenant.as_ref().map_or_default(ToString::to_string),
        device: name.as_ref().map_or_default(ToString::to_string),
        client_id: client_id.unwrap_or_default(),
        address: address.unwrap_or_default(),
        duration_ms: ttl_ms(Some(time)),
    };
    let mut last_contact = Instant::now();
    while request.duration_ms > 0 {
        let (replica, channel) = api.channel().responsive().await;
        let status = match DiagnosticsClient::new(channel).trace(request.clone()).await {
            Ok(updates) => {
                let start = Instant::now();
                let Some(status) = show(app, updates.into_inner()).await? else { break };
                request.duration_ms = request.duration_ms.saturating_sub(ttl_ms(Some(start.elapsed())));
                last_contact = Instant::now();
                status
            }
            Err(status) => status,
        };
        fail_over(app, &api, replica, status, last_contact).await?;
    }
    app.note("the trace has ended");
    Ok(())
}

/// Prints events until the stream ends, and returns its status if it failed.
async fn show(
    app: &mut CommandContext<'_>,
    mut updates: Streaming<v1::TraceUpdate>,
) -> Result<Option<Status>, Error> {
    let mut known = None;
    loop {
        let update = match updates.message().await {
            Ok(Some(update)) => update,
            Ok(None) => return Ok(None),
            Err(status) => return Ok(Some(status)),
        };
        if let Some(TraceStatus { missing, has_payloads, ends }) = TraceStatus::changed(&mut known, &update) {
            let except =
                if missing.is_empty() { String::new() } else { format!(" except {}", missing.join(", ")) };
            app.note(&format!("tracing on all broker nodes{except} until {ends}"));
            if !has_payloads {
                app.note("payloads are hidden; to see them, run `revoqctl setting set message_access allow`");
            }
        }
        for event in update.events.into_iter().map(TraceEvent::from) {
            app.output.streamed(&event, || event.line())?;
        }
        if update.left_out > 0 {
            app.note(&format!("{} skipped by the rate limit", plural(update.left_out, "event")));
        }
    }
}
