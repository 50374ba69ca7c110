//! [Row keys](crate::keys) for policies and topic maps.
//!
//! | table | key | row |
//! |---|---|---|
//! | `po` | tenant, policy | [`Policy`](revoq_credentials::Policy) |
//! | `px` | tenant, attachment, policy | attachment and name of the policy |
//! | `np` | tenant | the number of attachments |
//! | `nq` | tenant | the number and the total size of the policies |
//! | `tm` | tenant, client-side topic | [`TopicMap`] |
//! | `pr` | tenant | the revision and the [run](super::runs) that last configured it |

use revoq_credentials::{Attachment, PolicyName, TenantName, TopicMap};

use crate::keys::RowKeyBuilder;

pub(crate) const POLICIES: [u8; 2] = *b"po";

pub(crate) fn policies(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&POLICIES).text(tenant).end()
}

pub(crate) fn policy(tenant: &TenantName, name: &PolicyName) -> Vec<u8> {
    RowKeyBuilder(policies(tenant)).text(name).end()
}

pub(crate) const TOPIC_MAPS: [u8; 2] = *b"tm";

pub(crate) fn topic_maps(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&TOPIC_MAPS).text(tenant).end()
}

pub(crate) fn topic_map(tenant: &TenantName, map: &TopicMap) -> Vec<u8> {
    RowKeyBuilder(topic_maps(tenant)).text(map.key()).end()
}

pub(crate) const ATTACHMENTS: [u8; 2] = *b"px";

pub(crate) fn attachments(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(&ATTACHMENTS).text(tenant).end()
}

pub(crate) fn label_attachments(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder(attachments(tenant)).text("l").end()
}

/// Policies with a given attachment; the policy name follows. A label value is prefixed with `=` to
/// distinguish an empty value from none.
pub(crate) fn attached(tenant: &TenantName, attachment: &Attachment) -> Vec<u8> {
    let key = RowKeyBuilder(attachments(tenant));
    match attachment {
        Attachment::Device(device) => key.text("d").text(device),
        Attachment::Label(label, value) => {
            let value = value.as_ref().map_or_default(|value| format!("={value}"));
            key.text("l").text(label).text(value)
        }
        Attachment::Tenant => key.text("t"),
    }
    .end()
}

pub(crate) fn attachment(tenant: &TenantName, attachment: &Attachment, policy: &PolicyName) -> Vec<u8> {
    RowKeyBuilder(attached(tenant, attachment)).text(policy).end()
}

pub(crate) fn last_configured(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"pr").text(tenant).end()
}

pub(crate) fn policy_totals(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"nq").text(tenant).end()
}

pub(crate) fn attachment_count(tenant: &TenantName) -> Vec<u8> {
    RowKeyBuilder::of(b"np").text(tenant).end()
}
