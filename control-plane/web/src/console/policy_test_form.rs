//! The form that tests a client's request against policies.

use maud::{Html, html};
use revoq_api::ApiError;
use revoq_api::view::PolicyTestResult;
use revoq_proto::v1;
use serde::Deserialize;

use super::{Problem, parts};

/// The fields are text, because a flattened form cannot have numbers or booleans.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PolicyTestForm {
    /// Set by the Test button.
    test: String,
    device: String,
    client_id: String,
    request: String,
    topic: String,
    qos: String,
}

impl PolicyTestForm {
    /// Returns the request, if the viewer asked for a test. The operation rejects unknown values.
    pub(super) fn request(&self, tenant: &str) -> Option<v1::TestPolicyRequest> {
        let action = match self.request.as_str() {
            "connect" => v1::PolicyAction::Connect,
            "publish" | "retain" => v1::PolicyAction::Publish,
            "subscribe" => v1::PolicyAction::Subscribe,
            "receive" => v1::PolicyAction::Receive,
            _ => v1::PolicyAction::Unspecified,
        };
        let (topic, qos) = match action {
            v1::PolicyAction::Connect => (String::new(), 0),
            _ => (self.topic.clone(), self.qos.parse().unwrap_or(u32::MAX)),
        };
        let device = self.device.trim().to_owned();
        let client_id = self.client_id.clone();
        let subject = Some(v1::PolicySubject { tenant: tenant.to_owned(), device, client_id });
        let request = v1::TestPolicyRequest {
            subject,
            action: action.into(),
            topic,
            qos,
            retain: self.request == "retain",
        };
        (!self.test.is_empty() || !self.topic.is_empty()).then_some(request)
    }

    pub(super) fn render_fields(&self) -> Html {
        let actions = [
            ("publish", "Publish"),
            ("retain", "Publish retained"),
            ("subscribe", "Subscribe"),
            ("receive", "Receive"),
            ("connect", "Connect"),
        ];
        html! {
            div .filter {
                label { "Device" input name="device" value=(self.device) placeholder="anonymous" size="14"; }
                label { "Client identifier" input name="client_id" value=(self.client_id) placeholder="the device name" size="14"; }
                label { "Action" select name="request" { (parts::options(actions, &self.request)) } }
                label { "Topic" input name="topic" value=(self.topic); }
                label { "QoS" select name="qos" { (parts::options(["0", "1", "2"].map(|qos| (qos, qos)), &self.qos)) } }
                button name="test" value="1" { "Test" }
            }
        }
    }
}

pub(super) fn render_verdict(result: Result<v1::TestPolicyResponse, ApiError>) -> Html {
    let result = match result {
        Ok(result) => PolicyTestResult::from(result),
        Err(error) => return Problem::from(error).render_fragment(),
    };
    html! {
        p #verdict .why .on[result.allowed] role="status" {
            strong { @if !result.allowed { "Denied" } @else if result.address_limit.is_some() { "Allowed from some addresses" } @else if result.is_filtered { "Allowed, but filtered" } @else { "Allowed" } }
            @match &result.by {
                Some(by) => { " by " code { (by.text) } " in policy " (by.policy) ", attached to " (by.clients) "." },
                None if result.is_filtered => ": no statement allows all of these topics.",
                None => ": no statement matches.",
            }
            @if let Some(limit) = result.address_limit.as_ref().filter(|_| result.allowed) { " Other addresses are refused by " code { (limit) } "." }
        }
    }
}
