//! The commands that concern a JWT issuer.

use minicbor::{Decode, Encode};
use revoq_credentials::login::jwt::{JwtIssuerConfig, JwtKey, JwtKeyMaterial};
use revoq_credentials::{
    DeviceName, Fingerprint, JwtIssuerName, Revision, RevocationReason, TenantName, Transition,
};

use crate::audit::transition_action;

/// A change that concerns one issuer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JwtStep {
    /// Creates the issuer.
    #[n(0)]
    Create {
        /// The settings.
        #[n(0)]
        config: JwtIssuerConfig,
        /// The first keys.
        #[n(1)]
        keys: Vec<JwtKey>,
    },
    /// Replaces the settings.
    #[n(1)]
    Update {
        /// The settings.
        #[n(0)]
        config: JwtIssuerConfig,
        /// The new keys. `None` keeps the keys, unless the URL changes.
        #[n(1)]
        keys: Option<Vec<JwtKey>>,
        /// The revision that the issuer must still have.
        #[n(2)]
        expected: Option<Revision>,
    },
    /// Replaces the keys with those at the issuer's URL, except for removed keys.
    #[n(2)]
    Fetched {
        /// The keys.
        #[n(0)]
        keys: Vec<JwtKey>,
        /// The issuer's revision before the fetch, so that a slow fetch cannot undo a later change.
        #[n(1)]
        expected: Option<Revision>,
    },
    /// Records a failed fetch. The keys stay in force.
    #[n(3)]
    FetchFailed {
        /// The cause.
        #[n(0)]
        problem: String,
        /// The issuer's revision before the fetch.
        #[n(1)]
        expected: Option<Revision>,
    },
    /// Removes a key permanently, under every `kid`, whether or not the issuer has it now.
    #[n(4)]
    RemoveKey {
        /// The key's [thumbprint](JwtKey::thumbprint).
        #[n(0)]
        thumbprint: Fingerprint,
    },
    /// Changes the issuer's state.
    #[n(5)]
    Transition {
        /// The change.
        #[n(0)]
        transition: Transition,
        /// For the audit log; at most 256 bytes.
        #[n(1)]
        comment: String,
    },
    /// Revokes the JWTs with an ID, whether or not one was ever presented.
    #[n(6)]
    RevokeId {
        /// The [ID](revoq_credentials::login::jwt::UnverifiedJwt::id).
        #[n(0)]
        id: String,
        /// The reason.
        #[n(1)]
        reason: RevocationReason,
        /// For the audit log; at most 256 bytes.
        #[n(2)]
        comment: String,
    },
    /// Records that a device presented its first valid JWT, and creates the device if the issuer allows it.
    #[n(7)]
    FirstUse {
        /// The device.
        #[n(0)]
        device: DeviceName,
    },
}

/// The audit subject of an issuer. The text is frozen.
pub fn subject(tenant: &TenantName, issuer: &JwtIssuerName) -> String {
    format!("jwt-issuer {tenant}/{issuer}")
}

impl JwtStep {
    pub(crate) fn action(&self) -> &'static str {
        match self {
            JwtStep::Create { .. } => "jwt.create",
            JwtStep::Update { .. } => "jwt.update",
            JwtStep::Fetched { .. } | JwtStep::RemoveKey { .. } => "jwt.keys",
            JwtStep::FetchFailed { .. } => "jwt.failure",
            JwtStep::Transition { transition, .. } => transition_action(*transition),
            JwtStep::RevokeId { .. } => "jwt.revoke",
            JwtStep::FirstUse { .. } => "jwt.first-use",
        }
    }

    pub(crate) fn subject(&self, tenant: &TenantName, issuer: &JwtIssuerName) -> String {
        match self {
            JwtStep::FirstUse { device } => format!("JWTs of device {tenant}/{device}"),
            _ => subject(tenant, issuer),
        }
    }

    /// The step as the audit log stores it: without secrets, and without revisions of this cluster.
    pub(crate) fn for_replay(&self) -> JwtStep {
        let mut step = self.clone();
        if let JwtStep::Update { expected, .. } | JwtStep::Fetched { expected, .. } = &mut step {
            *expected = None;
        }
        if let JwtStep::Create { keys, .. }
        | JwtStep::Update { keys: Some(keys), .. }
        | JwtStep::Fetched { keys, .. } = &mut step
        {
            keys.iter_mut().filter_map(JwtKey::sealed_mut).for_each(Vec::clear);
        }
        if let JwtStep::Create { config, .. } | JwtStep::Update { config, .. } = &mut step
            && let Some(sealed) = &mut config.sealed_authorization
        {
            sealed.clear();
        }
        step
    }

    /// Binds the record of an audit entry to its hashed text.
    pub(crate) fn digest(&self) -> Fingerprint {
        Fingerprint::of(&revoq_rows::encode(&self.for_replay()))
    }

    pub(crate) fn has_variant(&self) -> bool {
        matches!(self, JwtStep::Create { config, .. } | JwtStep::Update { config, .. } if config.variant.is_some())
    }

    pub(crate) fn has_authorization(&self) -> bool {
        let (JwtStep::Create { config, .. } | JwtStep::Update { config, .. }) = self else { return false };
        config.sealed_authorization.is_some()
    }

    pub(crate) fn has_secret(&self) -> bool {
        if self.has_authorization() {
            return true;
        }
        let (JwtStep::Create { keys, .. } | JwtStep::Update { keys: Some(keys), .. }) = self else {
            return false;
        };
        keys.iter().any(|key| matches!(key.material, JwtKeyMaterial::Secret { .. }))
    }
}
