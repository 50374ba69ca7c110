//! The previous release's REST routes respond as they did: with the same status and at least the same fields.

use anyhow::{Context, Result, ensure};
use revoq_tests::ProcessFleet;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::{OutputFollower, run_with};
use revoq_tests::released::{PREVIOUS, UnpackedRelease};
use serde_json::Value;

use super::commands::words;
use super::{TIMEOUT, current, start_released};
use crate::rest_client::RestClient;

/// One call per line: the method, the route below `/api/v1` with its query, and the body.
///
/// `{id}` is the first item of the latest list, and `{pem}` is a new self-signed certificate. `{peer}` is the address of
/// a server that never responds, and `{latest}` is the revision in the previous response.
const CALLS: &str = include_str!("calls.txt");
const PARAMETERS: [(&str, &str); 4] =
    [("{name}", "example"), ("{username}", "example"), ("{key}", "stale_grace"), ("{revision}", "1")];

struct ScriptedClient<'a> {
    rest: RestClient<'a>,
    id: String,
    revision: String,
}

impl<'a> ScriptedClient<'a> {
    async fn new(release: &UnpackedRelease, fleet: &'a ProcessFleet) -> Result<ScriptedClient<'a>> {
        let token = release.revoqctl_ok(fleet, &words("access create test --role administrator")).await?;
        let link = release.revoqctl_ok(fleet, &["console"]).await?;
        Ok(ScriptedClient {
            rest: RestClient::new(fleet, &link, &token)?,
            id: String::new(),
            revision: String::new(),
        })
    }

    /// Makes a call that must succeed, and returns the status and body. An event stream has no body here.
    async fn call(&mut self, line: &str) -> Result<(u16, Value)> {
        let pem = Value::from(ExternalAuthority::root("Example")?.pem()).to_string();
        let variable = [("{id}", &*self.id), ("{latest}", &*self.revision), ("{pem}", &*pem)];
        let parameters = PARAMETERS.into_iter().chain(variable);
        let line = parameters.fold(line.to_owned(), |line, (name, value)| line.replace(name, value));
        let parts: Vec<_> = line.splitn(3, ' ').collect();
        let mut curl = self.rest.curl(parts[0], parts[1].trim_start_matches('/'));
        curl.args(words("--fail-with-body --dump-header -"));
        if let Some(body) = parts.get(2) {
            curl.args(["--header", "Content-Type: application/json", "--data", body]);
        }
        if ["GET /events", "GET /messages", "GET /trace"].iter().any(|route| line.starts_with(route)) {
            let mut stream = OutputFollower::start(&mut curl)?;
            stream.wait_for_line("200 OK", TIMEOUT).await?;
            stream.wait_for_line("text/event-stream", TIMEOUT).await?;
            return Ok((200, Value::Null));
        }
        let done = run_with(&mut curl).await?;
        ensure!(done.code == 0, "{line}: {done:?}");
        let (head, body) = done.out.split_once("\r\n\r\n").context("the response has no body")?;
        let body: Value = serde_json::from_str(body)?;
        if let Some(id) = body["items"][0]["id"].as_str() {
            id.clone_into(&mut self.id);
        }
        self.revision = body["revision"].to_string();
        Ok((head.split(' ').nth(1).context("the response has no status")?.parse()?, body))
    }
}

/// Returns whether `now` has every field of `then`, with the same type. Whether a value is null and how long
/// a list is can depend on timing.
fn has_fields(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            then.iter().all(|(key, then)| now.get(key).is_some_and(|now| has_fields(now, then)))
        }
        (Value::Array(now), Value::Array(then)) => {
            now.is_empty() || then.iter().all(|then| now.iter().any(|now| has_fields(now, then)))
        }
        _ => now.is_null() || then.is_null() || std::mem::discriminant(now) == std::mem::discriminant(then),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_routes_of_the_previous_release_respond_as_they_did() -> Result<()> {
    let peer = std::net::TcpListener::bind("127.0.0.1:0")?;
    let calls = CALLS.replace("{peer}", &peer.local_addr()?.to_string());
    let release = UnpackedRelease::find(PREVIOUS)?;
    let mut config = current(1);
    config.settings.extend([("sessions", "replicated"), ("message_access", "allow")]);
    config.replica_environment.push(("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0"));
    let fleets = (start_released(&release, config.clone()).await?, ProcessFleet::start(config).await?);
    let mut old = ScriptedClient::new(&release, &fleets.0).await?;
    let mut new = ScriptedClient::new(&release, &fleets.1).await?;
    let live = async |fleet: &ProcessFleet| fleet.connect(0, &fleet.issue("live").await?, "live").await;
    let _sessions = (live(&fleets.0).await?, live(&fleets.1).await?);

    let then = old.call("GET /openapi.json").await?.1;
    let now = new.call("GET /openapi.json").await?.1;
    for (path, methods) in then["paths"].as_object().context("the release describes no paths")? {
        for method in methods.as_object().context("a path has no methods")?.keys() {
            ensure!(now["paths"][path][method].is_object(), "{method} {path} is no longer described");
        }
    }
    for line in calls.lines() {
        let (status_then, then) = old.call(line).await.context("calling the release")?;
        let (status, now) = new.call(line).await?;
        ensure!(
            status == status_then
                && has_fields(&now, &then)
                && now["items"][0].is_null() == then["items"][0].is_null(),
            "{line}: expected {status_then} {then:#}\ngot {status} {now:#}"
        );
    }
    Ok(())
}
