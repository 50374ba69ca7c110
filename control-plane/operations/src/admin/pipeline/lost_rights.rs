//! Finds the connected clients that rehearsed policies and labels take a connection or a subscription from.

use std::net::SocketAddr;

use revoq_api::view::{plural, uncounted_nodes_warning};
use revoq_credentials::{Millis, TenantName};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::Reader;

use super::Rehearsal;
use crate::admin::AdminOperations;
use crate::admin::cluster::warnings::format_truncated_list;
use crate::admin::policies::evaluation::{ClientIdentity, StoredClient};
use crate::admin::policies::versions::PolicyVersions;

/// The number of a tenant's sessions for which a dry run evaluates changed policies.
const EVALUATED_MAX: u64 = 10_000; // limit: lists
/// The number of clients that a dry run names as cut, and as losing subscriptions. It counts the others.
pub(crate) const LISTED_MAX: usize = 1_000; // limit: lists
const SESSIONS_PER_PAGE: u32 = 500;

#[derive(Default)]
struct LostRights {
    cut: Vec<v1::Session>,
    /// One line for each client.
    subscriptions: Vec<String>,
    /// The sessions whose rights change, and that have not listed all their subscriptions.
    undecided: u64,
}

impl AdminOperations {
    /// Returns the sessions of a tenant that would be cut, and warnings about the others.
    pub(crate) async fn lost_rights(
        &self,
        rehearsal: &Rehearsal,
        tenant: &TenantName,
        versions: &PolicyVersions,
    ) -> Result<v1::ListSessionsResponse, Error> {
        let mut found = v1::ListSessionsResponse::default();
        let mut lost = LostRights::default();
        let mut page = v1::SessionPageQuery::default();
        let mut evaluated = 0;
        let mut total = 0;
        while evaluated < EVALUATED_MAX {
            let filter = SessionFilter::Tenant(tenant.clone());
            let listed = self.brokers.inspect_sessions(filter, page.clone(), SESSIONS_PER_PAGE).await;
            total = total.max(listed.total);
            found.missing.extend(listed.missing);
            let Some(last) = listed.sessions.last() else { break };
            page.after = page.order().position(last).into();
            evaluated += listed.sessions.len() as u64;
            let tenant = tenant.clone();
            let versions = versions.clone();
            let now = rehearsal.time;
            let turn = self.policy_turn(&tenant).await;
            let evaluate = move |current: &dyn Reader, proposed: &dyn Reader| {
                for session in listed.sessions {
                    lost.add([current, proposed], &tenant, &versions, session, now);
                }
                Ok(lost)
            };
            lost = rehearsal.read_in_turn(turn, evaluate).await?;
        }
        found.missing.sort();
        found.missing.dedup();
        let unlisted = lost.subscriptions.len().saturating_sub(LISTED_MAX) as u64;
        found.warnings.extend(lost.subscriptions.into_iter().take(LISTED_MAX));
        for (count, text) in [
            (unlisted, "further clients that lose subscriptions"),
            (lost.undecided, "clients that may lose subscriptions which they have not listed"),
        ] {
            found.warnings.extend((count > 0).then(|| format!("{text} in tenant {tenant}: {count}")));
        }
        if evaluated >= EVALUATED_MAX && total > evaluated {
            let total = plural(total, "session");
            found.warnings.push(format!(
                "the policies were evaluated for only {evaluated} of the {total} of tenant {tenant}"
            ));
        }
        found.warnings.extend(uncounted_nodes_warning(&found.missing));
        Ok(v1::ListSessionsResponse { total: lost.cut.len() as u64, sessions: lost.cut, ..found })
    }
}

impl LostRights {
    /// `states` are those before and after the change.
    fn add(
        &mut self,
        states: [&dyn Reader; 2],
        tenant: &TenantName,
        versions: &PolicyVersions,
        mut session: v1::Session,
        now: Millis,
    ) {
        let client_id = Some(session.client_id.clone());
        let identity =
            ClientIdentity { tenant: tenant.clone(), device: session.device.parse().ok(), client_id };
        // A client whose device was deleted meanwhile is cut anyway.
        let [Ok(old), Ok(new)] = states.map(|state| StoredClient::read(state, &identity, now)) else {
            return;
        };
        if old.has_same_rights(&versions.before, &new, &versions.after) {
            return;
        }
        let activity = session.activity.take();
        let address = session.address.parse::<SocketAddr>().ok().map(|address| address.ip());
        if !new.may_connect(&versions.after, address) {
            self.cut.push(session);
            return;
        }
        let listed = activity.as_ref().map_or(&[][..], |of| &of.subscriptions);
        self.undecided +=
            u64::from(activity.as_ref().is_none_or(|of| of.subscriptions_count > listed.len() as u64));
        let mut lost = Vec::new();
        for one in listed {
            if old.may_subscribe(&versions.before, one) && !new.may_subscribe(&versions.after, one) {
                lost.push(format!("`{:.200}`", one.filter));
            }
        }
        if !lost.is_empty() {
            let device = identity.device.as_ref().map_or_default(|device| format!(" of device {device}"));
            let filters = format_truncated_list(lost.iter());
            self.subscriptions.push(format!(
                "client `{:.200}`{device} loses its subscriptions to {filters}",
                session.client_id
            ));
        }
    }
}
