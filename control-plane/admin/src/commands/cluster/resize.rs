//! `revoqctl cluster resize`: changes the set of replicas.

use std::time::Duration;

use clap::Args;
use revoq_proto::client::{Persistence, check_address};
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::founding_client::FoundingClient;

use crate::api::{channel_with_secret, is_transient, rpc};
use crate::app::CommandContext;
use crate::error::Error;
use crate::view::CommittedChange;

/// How long to retry while the removed replicas are still voters.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The arguments of `cluster resize`.
#[derive(Debug, Args)]
pub struct ResizeClusterArgs {
    /// The complete new list of replicas, as for `revoq-control --replicas`
    #[arg(required = true, value_delimiter = ',', value_parser = parse_replica, value_name = "NAME=HOST:PORT")]
    replicas: Vec<v1::Seat>,
    /// Authenticate with the replicas' secret instead of an administrator's certificate.
    /// `REVOQ_CONTROL_SECRET_FILE` can name a file with it
    #[arg(long, env = "REVOQ_CONTROL_SECRET", hide_env_values = true, value_parser = Secret::parse)]
    secret: Option<Secret>,
    /// The deployed list. If it equals the new one, a cluster that does not respond is no error
    #[arg(long, env = "REVOQ_RESIZE_FROM", hide_env_values = true, value_delimiter = ',', value_parser = parse_replica, value_name = "NAME=HOST:PORT")]
    from: Vec<v1::Seat>,
}

fn parse_replica(text: &str) -> Result<v1::Seat, String> {
    let (name, address) = text.split_once('=').ok_or("expected NAME=HOST:PORT")?;
    let name = name.trim().to_owned();
    let address = address.trim().to_owned();
    check_address(&address).map_err(|error| error.to_string())?;
    Ok(v1::Seat { name, address })
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`].
pub(crate) async fn run(app: &mut CommandContext<'_>, resize: ResizeClusterArgs) -> Result<(), Error> {
    let ResizeClusterArgs { replicas, secret, from } = resize;
    let count = replicas.len();
    let is_unchanged = from == replicas;
    let patience = if is_unchanged { app.global().timeout } else { RETRY_TIMEOUT };
    let response = match crate::replica_secret::or_file(secret)? {
        Some(secret) => resize_by_secret(replicas, &secret, patience).await,
        None => app.api()?.change(v1::ResizeRequest { replicas }, rpc!(ClusterClient::resize)).await,
    };
    let response = match response {
        Err(Error::Status(status)) if is_unchanged && is_transient(&status) => {
            app.note(&format!(
                "the list is unchanged, but the cluster did not confirm it: {}",
                status.message()
            ));
            return Ok(());
        }
        response => response?,
    };
    let text = format!("the cluster is resizing to {count} replicas; revision {}\n", response.revision);
    app.output.document_or_text(&CommittedChange::from(response), || text)
}

async fn resize_by_secret(
    replicas: Vec<v1::Seat>,
    secret: &Secret,
    patience: Duration,
) -> Result<v1::ChangeResponse, Error> {
    let addresses: Vec<&str> = replicas.iter().map(|seat| seat.address.as_str()).collect();
    let channel = channel_with_secret(&addresses, secret)?;
    let request = v1::ResizeBySecretRequest { proof: secret.proof().into(), replicas: replicas.clone() };
    let call = |channel| {
        let request = request.clone();
        async move { FoundingClient::new(channel).resize(request).await }
    };
    let revision =
        channel.call(Persistence::CHANGE.with_patience(patience), call).await?.into_inner().revision;
    Ok(v1::ChangeResponse { revision, ..Default::default() })
}
