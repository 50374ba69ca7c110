//! Persistent sessions, for `revoqctl session`.
use clap::Args;
use revoq_credentials::DeviceName;
use revoq_proto::v1;
use revoq_proto::v1::sessions_client::SessionsClient;
use serde::Serialize;
use tonic::Code;

use crate::api::{ControlPlaneClient, rpc};
use crate::app::CommandContext;
use crate::commands::revocation::transition::{confirm_irreversible, is_interactive};
use crate::error::Error;
use crate::output::details;
use crate::view::{PersistentSession, SessionList, SessionPurgeResult};

/// The arguments of `session purge`.
#[derive(Debug, Args)]
pub struct PurgeSessionArgs {
    /// The client id
    pub client_id: String,
    /// The device, if several have a session with this client id; '' for anonymous clients
    #[arg(long, value_name = "NAME", value_parser = owner)]
    pub device: Option<SessionOwner>,
    /// Purge the session even if the client is connected, and disconnect it
    #[arg(long)]
    pub disconnect: bool,
    /// Show what would be discarded, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// The device that owns a session; empty for an anonymous client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionOwner(pub String);

fn owner(text: &str) -> Result<SessionOwner, String> {
    if !text.is_empty() {
        text.parse::<DeviceName>().map_err(|error| error.to_string())?;
    }
    Ok(SessionOwner(text.to_owned()))
}

/// The output of `session show`.
#[derive(Serialize)]
struct ClientSessions {
    #[serde(flatten)]
    live: SessionList,
    /// Omitted if the control plane cannot report persistent sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    kept: Option<Vec<PersistentSession>>,
}

/// Shows a client's live sessions, and its persistent sessions if the client is offline or slow.
///
/// # Errors
/// [`Error::Status`], [`Error::NotFound`].
pub(crate) async fn show(
    app: &mut CommandContext<'_>,
    client_id: String,
    live: Result<SessionList, Error>,
) -> Result<(), Error> {
    let is_live = live.as_ref().is_ok_and(|live| !live.items.is_empty());
    let (kept, reason) = match persistent_sessions(&app.api()?, &client_id).await {
        Err(error) if is_live => {
            app.note(&format!("persistent sessions are not shown: {error}"));
            (None, None)
        }
        found => found?,
    };
    // If the client's connection is shown, only queued and dropped messages are of interest.
    let waits = |kept: &PersistentSession| {
        !is_live || kept.node.is_none() || kept.messages_waiting > 0 || kept.has_drops()
    };
    let kept = kept.map(|kept| kept.into_iter().filter(waits).collect::<Vec<_>>());
    let shows_persistent = kept.as_ref().is_some_and(|kept| !kept.is_empty());
    let live = live?;
    if live.items.is_empty() && !shows_persistent {
        reason.into_iter().for_each(|reason| app.note(&reason));
        let remedy = "`revoqctl session list` shows the connected clients";
        return Err(Error::NotFound { what: "session of client", value: client_id, remedy });
    }
    let shown = ClientSessions { live, kept };
    app.output.document_or_text(&shown, || {
        let live = shown.live.items.iter().map(details);
        live.chain(shown.kept.iter().flatten().map(details)).collect::<Vec<_>>().join("\n")
    })
}

/// Returns a client's persistent sessions, or the reason why the control plane cannot list them.
async fn persistent_sessions(
    api: &ControlPlaneClient,
    client_id: &str,
) -> Result<(Option<Vec<PersistentSession>>, Option<String>), Error> {
    let request = v1::ShowSessionsRequest { client_id: client_id.to_owned(), ..Default::default() };
    match search(api, request).await {
        Ok(found) => Ok((Some(found.into_iter().map(|(_, session)| session).collect()), None)),
        Err(Error::Status(status)) if status.code() == Code::FailedPrecondition => {
            Ok((None, Some(status.message().to_owned())))
        }
        Err(error) => Err(error),
    }
}

/// Fetches all pages of a search. Each session is paired with a purge request that identifies it.
async fn search(
    api: &ControlPlaneClient,
    mut request: v1::ShowSessionsRequest,
) -> Result<Vec<(v1::PurgeSessionRequest, PersistentSession)>, Error> {
    let mut found = Vec::new();
    loop {
        let response = api.read(request.clone(), rpc!(SessionsClient::show)).await?;
        found.extend(response.sessions.into_iter().map(|session| {
            let name = v1::PurgeSessionRequest {
                tenant: session.tenant.clone(),
                device: session.device.clone(),
                client_id: session.client_id.clone(),
                session: session.session,
                ..Default::default()
            };
            (name, PersistentSession::new(session, response.time_ms))
        }));
        request.page_token = response.next_page_token;
        if request.page_token.is_empty() {
            return Ok(found);
        }
    }
}

/// Ends a persistent session, and discards its queued messages.
///
/// # Errors
/// [`Error::Status`], [`Error::NotFound`], [`Error::Declined`], or [`Error::Usage`] if several sessions
/// match.
pub(super) async fn purge(app: &mut CommandContext<'_>, arguments: PurgeSessionArgs) -> Result<(), Error> {
    let PurgeSessionArgs { client_id, device, disconnect, dry_run, yes } = arguments;
    let api = app.api()?;
    let request = v1::ShowSessionsRequest {
        client_id: client_id.clone(),
        tenant: app.tenant().await?.to_string(),
        device: device.map(|owner| owner.0),
        ..Default::default()
    };
    let mut found = search(&api, request).await?;
    if found.len() > 1 {
        let owners =
            found.iter().map(|(_, session)| format!("{:?}", session.device.as_deref().unwrap_or("")));
        let owners = owners.collect::<Vec<_>>().join(", ");
        return Err(Error::Usage(format!(
            "several devices have a session with this client id: give --device with one of {owners}"
        )));
    }
    let Some((name, _)) = found.pop() else {
        let remedy = "`revoqctl session show` lists a client's sessions; check --tenant";
        return Err(Error::NotFound { what: "persistent session of client", value: client_id, remedy });
    };
    let request = v1::PurgeSessionRequest { disconnect, dry_run, ..name };
    if !dry_run && !yes && is_interactive() {
        let preview =
            request_purge(&api, v1::PurgeSessionRequest { dry_run: true, ..request.clone() }).await?;
        confirm_irreversible(app, &preview.summary())?;
    }
    let purge = request_purge(&api, request).await?;
    app.output.document_or_text(&purge, || purge.summary() + "\n")
}

async fn request_purge(
    api: &ControlPlaneClient,
    request: v1::PurgeSessionRequest,
) -> Result<SessionPurgeResult, Error> {
    let dry_run = request.dry_run;
    let call = rpc!(SessionsClient::purge);
    let response = if dry_run { api.read(request, call).await? } else { api.change(request, call).await? };
    let session = response.session.ok_or(Error::IncompleteResponse("the session"))?;
    Ok(SessionPurgeResult { dry_run, session: PersistentSession::new(session, response.time_ms) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_is_a_device_name_or_empty() {
        assert_eq!(owner("pump-7"), Ok(SessionOwner("pump-7".to_owned())));
        assert_eq!(owner(""), Ok(SessionOwner(String::new())));
        owner("default/pump-7").expect_err("a device is named without its tenant");
    }
}
