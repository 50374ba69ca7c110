//! Authorizes the author of a will to publish it, against one revision of the credential state.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use revoq_credentials::admission::will::{self, WillDenial};
use revoq_credentials::login::jwt::{JwtIdentity, marked_expiry};
use revoq_credentials::policy::Value;
use revoq_credentials::settings::{ON, table};
use revoq_credentials::{
    AdmissionVerdict, Certificate, CompiledPolicyRules, DeviceCredential, DeviceName, Fingerprint, Labels,
    Millis, Password, Principal, RejectionCause, SecretCredential, State, Subject, TenantName,
    TenantPolicies, Token, TransportCredential, Username,
};
use revoq_message_log::query::{PendingWill, WillAuthor};
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, AdmissionEvaluator};

use crate::state::client_attributes::ClientAttributes;

/// Authorizes a batch of wills.
pub(super) struct WillAuthorizer<'a> {
    state: &'a dyn Reader,
    now: Millis,
    admissions: AdmissionEvaluator<'a>,
    /// All policies of the tenants in which an author was deleted.
    policies: BTreeMap<TenantName, TenantPolicies>,
    /// The policies of the other authors, so that each is read and compiled once.
    of_authors: BTreeMap<TenantName, TenantPolicies>,
}

/// The author of a will, as far as the credential state still knows it.
struct ResolvedWillAuthor<'a> {
    tenant: &'a TenantName,
    device: Option<DeviceName>,
    id: &'a str,
    certificate: Option<Certificate>,
    password: Option<Password>,
    token: Option<Token>,
    /// The identity and expiry time of the client's JWT.
    jwt: Option<(JwtIdentity, Millis)>,
    /// One of the client's credentials is in the denied set.
    is_denied: bool,
}

impl<'a> WillAuthorizer<'a> {
    pub(super) fn new(state: &'a dyn Reader, now: Millis) -> Result<WillAuthorizer<'a>, ReadError> {
        Ok(WillAuthorizer {
            state,
            now,
            admissions: AdmissionEvaluator::new(state)?,
            policies: BTreeMap::new(),
            of_authors: BTreeMap::new(),
        })
    }

    /// Authorizes one will. The outer error is a read failure; the inner result is the verdict.
    pub(super) fn authorize(&mut self, will: &PendingWill) -> Result<Result<(), WillDenial>, ReadError> {
        let Ok(tenant) = will.tenant.parse::<TenantName>() else { return Ok(Err(WillDenial::Undecidable)) };
        let state = self.state;
        self.admissions.load_tenant(&tenant)?;
        let client = will.author.as_ref().map(|author| ResolvedWillAuthor::read(state, &tenant, author));
        let client = client.transpose()?.flatten();
        let verdict =
            client.as_ref().map(|client| client.verdict(&mut self.admissions, self.now)).transpose()?;
        let topic = will.message.topic();
        let qos = will.message.qos().into();
        let retain = will.message.retain();
        let checked = will::check(
            self.admissions.view(),
            &tenant,
            topic,
            client.as_ref().zip(verdict).map(|(client, verdict)| will::WillOwner { id: client.id, verdict }),
        );
        let policies =
            self.policies_of(&tenant, client.as_ref().and_then(|client| client.device.as_ref()))?;
        if checked.is_err() || policies.are_only_allow_all() {
            return Ok(checked);
        }
        let rules = client.map(|client| client.rules(state, &policies)).transpose()?.flatten();
        Ok(match rules.map(|rules| rules.publish(topic.as_bytes(), qos, retain).allowed) {
            Some(true) => Ok(()),
            Some(false) => Err(WillDenial::Policy),
            None => Err(WillDenial::Undecidable),
        })
    }

    /// See [`revoq_message_log::WillDecision::presented`], and [`Principal::session_fingerprints`] for the order.
    pub(super) fn presented(&self, will: &PendingWill) -> Result<Option<u8>, ReadError> {
        let (Ok(tenant), Some(author)) = (will.tenant.parse::<TenantName>(), &will.author) else {
            return Ok(None);
        };
        if query::setting(self.state, &table::PUBLISHER_IDENTITY, Some(&tenant))? != ON {
            return Ok(None);
        }
        let all: Vec<_> = author.fingerprints.iter().map(|fingerprint| Fingerprint(fingerprint.0)).collect();
        let (own, jwt_id) = match all.as_slice() {
            [own @ .., _issuer, _id, _key, _rule, _expiry] if own.len() <= 3 => {
                (own, 1_u8 << (own.len() + 1))
            }
            own => (own, 0),
        };
        let has_two = match own {
            // A certificate is followed by a secret or by its twin. A deleted secret leaves only its denial.
            [_, second] if jwt_id == 0 => {
                query::password_by_fingerprint(self.state, second)?.is_some()
                    || query::token(self.state, second)?.is_some()
                    || query::denied(self.state, second)?.is_some()
            }
            _ => own.len() > 1,
        };
        Ok(Some(jwt_id | if has_two { 0b11 } else { 0b01 }))
    }

    fn policies_of(
        &mut self,
        tenant: &TenantName,
        device: Option<&DeviceName>,
    ) -> Result<TenantPolicies, ReadError> {
        let labels = match device {
            Some(name) => query::device(self.state, tenant, name)?.map(|device| device.labels),
            None => Some(Labels::new()),
        };
        if let Some(labels) = labels {
            let known = self.of_authors.entry(tenant.clone()).or_default();
            query::add_policies_of_client(known, self.state, tenant, device, &labels)?;
            return Ok(known.clone());
        }
        // A deleted device may have had any label.
        Ok(match self.policies.entry(tenant.clone()) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(new) => new.insert(query::policies_in_force(self.state, tenant)?).clone(),
        })
    }
}

impl<'a> ResolvedWillAuthor<'a> {
    /// Reads the author's credentials. Returns `None` if the stored device name is invalid.
    fn read(
        state: &dyn Reader,
        tenant: &'a TenantName,
        author: &'a WillAuthor,
    ) -> Result<Option<ResolvedWillAuthor<'a>>, ReadError> {
        let device = Some(&author.device).filter(|name| !name.is_empty()).map(|name| name.parse());
        let Ok(device) = device.transpose() else { return Ok(None) };
        let mut certificate = None;
        let mut password = None;
        let mut token = None;
        let mut is_denied = false;
        let mut identity = None;
        let mut expiry = None;
        for fingerprint in author.fingerprints.iter().map(|fingerprint| Fingerprint(fingerprint.0)) {
            certificate = certificate.or(query::certificate_by_fingerprint(state, &fingerprint)?);
            password = password.or(query::password_by_fingerprint(state, &fingerprint)?);
            token = token.or(query::token(state, &fingerprint)?);
            identity = identity.or(query::jwt::identity_by_fingerprint(state, &fingerprint)?);
            expiry = expiry.or(marked_expiry(&fingerprint));
            is_denied |= query::denied(state, &fingerprint)?.is_some();
        }
        let jwt = identity.zip(expiry);
        let has_row = certificate.is_some() || password.is_some() || token.is_some() || jwt.is_some();
        Ok(Some(ResolvedWillAuthor {
            tenant,
            device,
            id: &author.client_id,
            certificate,
            password,
            token,
            jwt,
            // Most deletions leave no row.
            is_denied: is_denied || (!has_row && !author.fingerprints.is_empty()),
        }))
    }

    /// The verdict of a broker node on the client's credentials now.
    fn verdict(
        &self,
        admissions: &mut AdmissionEvaluator<'_>,
        now: Millis,
    ) -> Result<AdmissionVerdict, ReadError> {
        let tenant = self.tenant.clone();
        let device = self.device.clone();
        let mut principal =
            Principal { tenant, device, credential: TransportCredential::Anonymous, secret: None };
        if let Some(certificate) = self.certificate.clone() {
            principal.credential =
                admissions.principal(&DeviceCredential::Certificate(Box::new(certificate)))?.credential;
        }
        let password = self.password.clone().map(|password| DeviceCredential::Password(Box::new(password)));
        if let Some(secret) =
            password.or_else(|| self.token.clone().map(|token| DeviceCredential::Token(Box::new(token))))
        {
            principal.secret = admissions.principal(&secret)?.secret;
        }
        if let Some((identity, expiry)) = self.jwt.clone() {
            let secret = admissions.principal(&DeviceCredential::Jwt(Box::new(identity)))?.secret;
            principal.secret = secret.map(|secret| SecretCredential { not_after: Some(expiry), ..secret });
        }
        Ok(match self.is_denied {
            true => AdmissionVerdict::Deny(RejectionCause::Device(State::Deleted)),
            false => admissions.view().verdict(&principal, now),
        })
    }

    /// Returns `None` if the client's policies may depend on the labels of a deleted device. The attributes
    /// of a deleted credential are unset, and [`CompiledPolicyRules`] fail closed on them.
    fn rules(
        &self,
        state: &dyn Reader,
        policies: &TenantPolicies,
    ) -> Result<Option<CompiledPolicyRules>, ReadError> {
        let details = match self.device.as_ref().filter(|device| policies.need_details(device)) {
            None => ClientAttributes::default(),
            Some(device) if query::device(state, self.tenant, device)?.is_none() => return Ok(None),
            Some(device) => ClientAttributes::of(
                state,
                self.tenant,
                device,
                self.certificate.as_ref(),
                self.password.as_ref(),
            )?,
        };
        let username = details.username.as_ref().map(Username::as_str);
        let subject = Subject {
            device: self.device.as_ref().map(DeviceName::as_str).into(),
            client_id: Value::Known(self.id),
            username: if self.token.is_some() { Value::Secret } else { username.into() },
            tenant: Value::Known(self.tenant.as_str()),
            labels: &details.labels,
            certificate_name: details.common_name.as_deref().into(),
            certificate_uri: details.uri.as_deref().into(),
        };
        Ok(Some(policies.rules(self.device.as_ref(), &details.labels, &subject)))
    }
}
