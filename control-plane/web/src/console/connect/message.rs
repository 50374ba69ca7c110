//! Finds a test message that the tenant's policies allow a device to publish.

use revoq_api::ApiError;
use revoq_proto::v1;

use super::command::{TestMessage, topic_matching};
use crate::console::signed_in::ConsoleSession;

/// Preferred to the device name, with which the test could take over the session of the real device.
const CLIENT_ID: &str = "console-test";
/// The maximum number of policy statements whose topics are tried.
const STATEMENTS_TRIED: usize = 16;

/// Returns a message, and whether policies allow it.
pub(super) async fn find(
    browser: &ConsoleSession,
    tenant: &str,
    device: &str,
) -> Result<(TestMessage, bool), ApiError> {
    let usual = format!("devices/{}/telemetry", device.replace(['+', '#'], "_"));
    for client_id in [CLIENT_ID, device] {
        let [tenant, device, client_id] = [tenant, device, client_id].map(str::to_owned);
        let subject = v1::PolicySubject { tenant, device, client_id };
        if let Some(topic) = allowed_topic(browser, &subject, &usual).await? {
            return Ok((TestMessage { client_id: subject.client_id, topic }, true));
        }
    }
    Ok((TestMessage { client_id: CLIENT_ID.to_owned(), topic: usual }, false))
}

async fn allowed_topic(
    browser: &ConsoleSession,
    subject: &v1::PolicySubject,
    usual: &str,
) -> Result<Option<String>, ApiError> {
    let test = |action: v1::PolicyAction, topic, qos| {
        let subject = Some(subject.clone());
        let request = v1::TestPolicyRequest { subject, action: action.into(), topic, qos, retain: false };
        browser.api().test_policies(browser.caller(), request)
    };
    if !test(v1::PolicyAction::Connect, String::new(), 0).await?.allowed {
        return Ok(None);
    }
    let request = v1::ExplainPolicyRequest { subject: Some(subject.clone()) };
    let statements = browser.api().explain_policies(browser.caller(), request).await?.statements;
    let filters = statements.iter().filter(|one| !one.filter.is_empty() && !one.filter.starts_with('$'));
    let mut topics = vec![usual.to_owned()];
    topics.extend(filters.take(STATEMENTS_TRIED).map(|one| topic_matching(&one.filter)));
    for topic in topics {
        if test(v1::PolicyAction::Publish, topic.clone(), 1).await?.allowed {
            return Ok(Some(topic));
        }
    }
    Ok(None)
}
