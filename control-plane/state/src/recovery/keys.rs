//! [Row keys](crate::keys) for recoveries.
//!
//! | table | key | row |
//! |---|---|---|
//! | `gp` | | the [gaps](revoq_credentials::lineage::HistoryGap) in the history |
//! | `gj` | tenant, device (empty: any), SHA-256 of the selection | a transition that awaits lost certificates |
//! | `gl` | tenant, label key and value, SHA-256 of the selection | a transition that awaits lost devices with that label |
//! | `gq` | – | the number of rows in `gj` and `gl` |
//! | `ep` | first revision | [`Epoch`](crate::recovery::epoch::Epoch) |
//! | `eb` | | the fences of nodes and the states of CRL sources before the latest recovery |
//! | `ed` | fingerprint | a [`Denial`](revoq_credentials::Denial) of a lost history, while its credential has no row |
//! | `ec` | id in a lost history | the certificate's fingerprint |
//! | `rb` | | [`RestoreState`](crate::RestoreState), until the audit log of the lost cluster was replayed |
//! | `rd` | | –, in a drill |
//! | `rl` | first revision of an epoch | the list of the later denials that its restore dropped |

use revoq_credentials::{CertificateId, DeviceName, Fingerprint, LabelKey, LabelValue, Revision, TenantName};

use crate::keys::{RowKeyBuilder, table};

pub(crate) fn history_gaps() -> Vec<u8> {
    table(*b"gp")
}

pub(crate) fn pending_transitions(tenant: &TenantName, device: Option<&DeviceName>) -> Vec<u8> {
    RowKeyBuilder::of(b"gj").text(tenant).text(device.map_or("", DeviceName::as_str)).end()
}

pub(crate) fn pending_label_transitions(tenant: &TenantName, key: &LabelKey, value: &LabelValue) -> Vec<u8> {
    RowKeyBuilder::of(b"gl").text(tenant).text(key).text(value).end()
}

pub(crate) fn pending_transition_count() -> Vec<u8> {
    table(*b"gq")
}

pub(crate) fn restored() -> Vec<u8> {
    table(*b"rb")
}

pub(crate) fn drill() -> Vec<u8> {
    table(*b"rd")
}

pub(crate) fn dropped_denials(epoch: Revision) -> Vec<u8> {
    RowKeyBuilder::of(b"rl").number(epoch.0).end()
}

pub(crate) fn before_recovery() -> Vec<u8> {
    table(*b"eb")
}

pub(crate) const EPOCHS: [u8; 2] = *b"ep";

pub(crate) fn epoch(first: Revision) -> Vec<u8> {
    RowKeyBuilder::of(&EPOCHS).number(first.0).end()
}

pub(crate) fn lost_denial(fingerprint: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(b"ed").bytes(&fingerprint.0).end()
}

pub(crate) fn lost_certificate_id(id: &CertificateId) -> Vec<u8> {
    RowKeyBuilder::of(b"ec").bytes(&id.0).end()
}
