//! Collects the facts about one client.

use std::collections::BTreeSet;

use revoq_api::AdminAction;
use revoq_consensus::StateReader;
use revoq_credentials::policy::ClientLimits;
use revoq_credentials::policy::built_in;
use revoq_credentials::{Cause, Device, Millis, State, TenantName, TenantPolicies};
use revoq_message_log::{Client, query as log};
use revoq_proto::convert::parse;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_replica::diagnostics::reports::{self, Detail};
use revoq_replica::diagnostics::stored::of_client as stored_findings;
use revoq_replica::diagnostics::unrecorded;
use revoq_rows::Reader;
use revoq_state::query;

use super::presence::Presence;
use super::remedies::CurrentRules;
use super::{existing_device, keys_of, lists, problems, status};
use crate::admin::AdminOperations;
use crate::admin::certificates::shared_devices::{self, SharedDevice};
use crate::admin::policies::evaluation::{ClientIdentity, StoredClient};
use crate::admin::sessions::persistent::{CountingBudget, CredentialAndMessageState};
use crate::admin::token_mask::TokenMask;

/// The most connections, and the most persistent sessions, in a diagnosis.
const SESSIONS_MAX: usize = 20; // limit: diagnostics
/// The sessions that are examined to find the device of a client ID.
const CLIENT_ID_SESSIONS: u32 = 5;
/// The most events in a diagnosis.
const EVENTS_MAX: usize = 200; // limit: diagnostics
/// The queued messages, and their bytes, that are counted for all sessions together.
const BACKLOG_COUNTED_MAX: CountingBudget = CountingBudget { messages: 10_000, bytes: 32 * 1024 * 1024 };

impl AdminOperations {
    pub(crate) async fn diagnose(&self, request: v1::DiagnoseRequest) -> Result<v1::Diagnosis, Error> {
        let tenant: TenantName = parse("tenant", &request.tenant)?;
        let (permit, _, reader) = self.read_visible(AdminAction::Diagnose, tenant.as_str()).await?;
        let (client, device) = self.find_client(&reader, &tenant, request).await?;
        let (keys, verdicts) = match &device {
            Some(device) => {
                (keys_of(&reader, device)?, self.device_verdicts(tenant.clone(), device.name.clone()).await?)
            }
            None => (vec![(&client).into()], Vec::new()),
        };
        let named = client.clone();
        let now = self.now();
        let read_stored = async {
            let mask = self.token_mask().await;
            self.read_log(permit, move |states| stored(&states, &named, &mask, now)).await
        };
        let (reports, stored) =
            tokio::join!(reports::gather(&self.brokers, &keys, Detail::Subscriptions), read_stored);
        let mut report = reports.items.into_iter().fold(v1::ClientReport::default(), reports::merge);
        report.connections.truncate(SESSIONS_MAX);
        report.history.truncate(EVENTS_MAX);
        let is_log_missing = stored.is_none();
        let (presence, persistent_sessions, expired, findings) = stored.unwrap_or_default();
        let Presence { is_connected, last_disconnect } =
            Presence::new(device.as_ref(), &report, presence, &reports.missing);
        let mut stolen = unrecorded::current(&reader, Some(&tenant))?;
        stolen.retain(|found| found.device.as_str() == client.device);
        let stolen = stolen.iter().map(unrecorded::finding).collect();
        let findings = reports::latest_findings([report.findings, findings, stolen].concat());
        let mut diagnosis = v1::Diagnosis {
            client: Some(client.clone()),
            time_ms: self.now().0,
            is_connected,
            connections: report.connections,
            connections_count: report.connections_count,
            persistent_sessions,
            last_disconnect,
            history: report.history,
            recent: report.recent,
            total: report.total,
            findings: lists::with_actions(&reader, findings)?,
            missing: reports.missing,
            is_log_missing,
            ..Default::default()
        };
        let turn = self.policy_turn(&tenant).await;
        turn.run(move || {
            let (policies, limits) = policies(&reader, &tenant, device.as_ref())?;
            diagnosis.limits = limits.lines();
            let name = device.as_ref().map(|device| device.name.clone());
            let identity = ClientIdentity { tenant, device: name, client_id: None };
            let rules = CurrentRules {
                reader: &reader,
                client: &client,
                stored: StoredClient::read(&reader, &identity, now).ok(),
                verdicts: &verdicts,
                policies: &policies,
                limits: &limits,
                now,
            };
            conclude(&mut diagnosis, device.as_ref(), &rules, expired)?;
            Ok(diagnosis)
        })
        .await
    }

    /// Returns the client that a request means. A client ID stands for its device, if only devices are connected with it.
    async fn find_client(
        &self,
        reader: &StateReader,
        tenant: &TenantName,
        request: v1::DiagnoseRequest,
    ) -> Result<(v1::ClientName, Option<Device>), Error> {
        let v1::DiagnoseRequest { device: mut name, client_id, .. } = request;
        if name.is_empty() == client_id.is_empty() {
            return Err(Error::invalid("device", name, "give either a device or a client_id"));
        }
        if name.is_empty() {
            let filter = SessionFilter::TenantClient(tenant.clone(), client_id.clone());
            let sessions = self.matching_sessions(filter, CLIENT_ID_SESSIONS).await.sessions;
            let devices: BTreeSet<_> = sessions.into_iter().map(|session| session.device).collect();
            if devices.is_empty() || devices.contains("") {
                return Ok((v1::ClientName { tenant: tenant.to_string(), device: name, client_id }, None));
            }
            let several = devices.len() > 1;
            name = Vec::from_iter(devices).join(", ");
            if several {
                return Err(Error::invalid(
                    "client_id",
                    client_id,
                    format!("several devices use it; name one of {name}"),
                ));
            }
        }
        let device = existing_device(reader, tenant, &name)?;
        let client = v1::ClientName {
            tenant: tenant.to_string(),
            device: device.name.to_string(),
            ..Default::default()
        };
        Ok((client, Some(device)))
    }
}

/// Adds the status and the problems to the facts.
fn conclude(
    diagnosis: &mut v1::Diagnosis,
    device: Option<&Device>,
    rules: &CurrentRules<'_>,
    expired: Option<log::ExpiredSession>,
) -> Result<(), Error> {
    let status = match bridge_status(rules.reader, device.filter(|_| !diagnosis.is_connected))? {
        Some(text) => text.into(),
        None => status::explain(rules.client, device.map(|own| own.status.state), rules.verdicts, diagnosis),
    };
    let has_own_topics = built_in::find(built_in::OWN_TOPICS)
        .is_some_and(|own| rules.policies.get(&own.policy.name) == Some(&own.policy));
    let mut found = problems::list(rules.client, status.problem, diagnosis, has_own_topics, &|event| {
        rules.have_remedied(event)
    });
    // An earlier session is that of a deleted device with the same name.
    let expired = expired.filter(|expired| device.is_some_and(|own| own.created.0 <= expired.time));
    found.extend(expired.and_then(|expired| problems::expired_session(&expired, diagnosis)));
    found.extend(shared_device(rules.reader, device, rules.now)?);
    diagnosis.status = status.text;
    diagnosis.typed_cause = status.cause;
    diagnosis.problems = found;
    Ok(())
}

fn shared_device(
    reader: &dyn Reader,
    device: Option<&Device>,
    now: Millis,
) -> Result<Option<v1::ClientProblem>, Error> {
    let shared = device.map(|device| shared_devices::check(reader, device, now)).transpose()?.flatten();
    Ok(shared.and_then(|SharedDevice { cause, remedy }| {
        problems::problem(Cause::SharedDevice, &cause, &format!("{remedy}."))
    }))
}

/// Returns the status of an active device that stands for a bridge. No broker node knows about its connection.
fn bridge_status(reader: &dyn Reader, device: Option<&Device>) -> Result<Option<String>, Error> {
    let Some(Device { tenant, name, .. }) = device.filter(|device| device.status.state == State::Active)
    else {
        return Ok(None);
    };
    let mut bridges = query::bridges(reader, Some(tenant))?.into_iter();
    let bridge = bridges.find(|bridge| bridge.device.as_ref().is_some_and(|own| own.name == *name));
    Ok(bridge.map(|bridge| {
        let show = format!("revoqctl bridge show {} --tenant {tenant}", bridge.name);
        format!("This is the device of a bridge. `{show}` says whether it is connected, or why not.")
    }))
}

type StoredFacts = (log::DevicePresence, Vec<v1::KeptSession>, Option<log::ExpiredSession>, Vec<v1::Finding>);

fn stored(
    states: &CredentialAndMessageState,
    client: &v1::ClientName,
    mask: &TokenMask,
    now: Millis,
) -> Result<StoredFacts, Error> {
    let v1::ClientName { tenant, device, client_id } = client;
    let presence = match device.as_str() {
        "" => log::DevicePresence { persistent_clients: vec![client_id.clone()], ..Default::default() },
        device => log::device_presence(&states.messages, tenant, device)?,
    };
    let mut sessions = Vec::new();
    let mut budget = BACKLOG_COUNTED_MAX;
    for id in presence.persistent_clients.iter().take(SESSIONS_MAX) {
        sessions.extend(states.describe(&Client { tenant, device, id }, mask, &mut budget, now)?);
    }
    let mut expired = log::expired_session(&states.messages, tenant, device)?;
    if let Some(log::ExpiredSession { client_id, .. }) = &mut expired {
        let tokens = query::tokens_of_device(
            &states.credentials,
            &parse("tenant", tenant)?,
            &parse("device", device)?,
        )?;
        *client_id =
            mask.client_id(&states.credentials, client_id, tokens.iter().map(|token| token.fingerprint))?;
    }
    Ok((presence, sessions, expired, stored_findings(&states.messages, client, now.0)?))
}

/// Reads a client's policies, and combines their limits.
fn policies(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: Option<&Device>,
) -> Result<(TenantPolicies, ClientLimits), Error> {
    let name = device.map(|device| &device.name);
    let labels = device.map_or_default(|device| device.labels.clone());
    let policies = query::policies_of_client(reader, tenant, name, &labels)?;
    let limits = ClientLimits::of(policies.of(name, &labels).into_iter().map(|(_, policy)| policy));
    Ok((policies, limits))
}
