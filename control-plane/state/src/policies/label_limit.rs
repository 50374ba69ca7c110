//! Bounds the policies of one client, each of which takes part in every decision.
//!
//! The limit on each attachment bounds those of its device and of its tenant. This one bounds those of its labels. It
//! is checked before a command is proposed, so concurrent requests can exceed it by their own attachments.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::{Attachment, LabelKey, LabelValue, PolicyName, Refusal, TenantName};
use revoq_rows::{ReadError, Reader};

use super::keys;
use crate::limits::{LABEL_POLICIES_PER_DEVICE_MAX, LABELS_PER_DEVICE_MAX};
use crate::read::rows;

/// The policies that are attached to a tenant's labels.
#[derive(Clone)]
pub struct LabelAttachments(BTreeSet<(Attachment, PolicyName)>);

impl LabelAttachments {
    /// Reads one row for each.
    pub fn read(reader: &dyn Reader, tenant: &TenantName) -> Result<LabelAttachments, ReadError> {
        let all: Vec<(Attachment, PolicyName)> = rows(reader, keys::label_attachments(tenant), usize::MAX)?;
        Ok(LabelAttachments(all.into_iter().collect()))
    }

    /// Returns these attachments together with more.
    pub fn with(&self, added: impl IntoIterator<Item = (Attachment, PolicyName)>) -> LabelAttachments {
        LabelAttachments(self.0.iter().cloned().chain(added).collect())
    }

    /// Refuses a change after which a device could get more policies than the limit, and more than before.
    pub fn check_change(&self, after: &LabelAttachments) -> Result<(), Refusal> {
        if after.most_per_device() <= self.most_per_device().max(LABEL_POLICIES_PER_DEVICE_MAX) {
            return Ok(());
        }
        let remedy =
            "merge policies that are attached to the same label, or use several values of one label key";
        Err(Refusal::limit("label_policies_per_device_max", LABEL_POLICIES_PER_DEVICE_MAX as u64, remedy))
    }

    /// A device has one value for each of its keys, and also gets the policies for any value.
    fn most_per_device(&self) -> usize {
        let mut keys = BTreeMap::<&LabelKey, BTreeMap<Option<&LabelValue>, usize>>::new();
        for (attachment, _) in &self.0 {
            if let Attachment::Label(key, value) = attachment {
                *keys.entry(key).or_default().entry(value.as_ref()).or_default() += 1;
            }
        }
        let mut counts =
            Vec::from_iter(keys.into_values().map(|mut values| {
                values.remove(&None).unwrap_or(0) + values.into_values().max().unwrap_or(0)
            }));
        counts.sort_unstable();
        counts.iter().rev().take(LABELS_PER_DEVICE_MAX).sum()
    }
}
