//! The client side of SCRAM-SHA-256 (RFC 5802, RFC 7677) over MQTT AUTH, and verifier generation.
//!
//! Both are implemented independently of the code under test.

use std::num::NonZeroU32;

use anyhow::{Context, Result, bail, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign};
use aws_lc_rs::pbkdf2::{PBKDF2_HMAC_SHA256, derive};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use revoq_mqtt::{Auth, Authentication, ConnAck, Connect, Packet, ReasonCode};
use revoq_proto::v1;

use crate::access::{ClusterAccess, TENANT};
use crate::raw::RawMqttClient;

/// The Authentication Method.
pub const METHOD: &str = "SCRAM-SHA-256";
const ITERATIONS: u32 = 4_096;

/// Sets a password in the tenant `default` with a locally computed verifier, and returns the revision.
pub async fn set_password(
    access: &ClusterAccess,
    username: &str,
    device: &str,
    password: &str,
) -> Result<u64> {
    set_verifier(access, username, device, verifier(password)?).await
}

/// Computes the verifier that the control plane stores for a password.
pub fn verifier(password: &str) -> Result<v1::Verifier> {
    let salt: [u8; 16] = rand::random();
    let salted = salted(password, &salt, ITERATIONS)?;
    Ok(v1::Verifier {
        salt: salt.to_vec().into(),
        iterations: ITERATIONS,
        stored_key: digest(&SHA256, &hmac(&salted, b"Client Key")).as_ref().to_vec().into(),
        server_key: hmac(&salted, b"Server Key").into(),
        ..Default::default()
    })
}

/// Like [`set_password`], with the given verifier.
pub async fn set_verifier(
    access: &ClusterAccess,
    username: &str,
    device: &str,
    verifier: v1::Verifier,
) -> Result<u64> {
    let request = v1::SetPasswordRequest {
        tenant: TENANT.into(),
        username: username.into(),
        device: device.into(),
        verifier: Some(verifier),
        client_id: String::new(),
        ..Default::default()
    };
    let mut client = v1::passwords_client::PasswordsClient::new(access.channel(0)?);
    Ok(client.set(request).await?.into_inner().revision)
}

/// The client state of one SCRAM exchange.
#[derive(Clone, Debug)]
pub struct ScramClient {
    password: String,
    bare: String,
}

/// A parsed server-first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScramChallenge {
    /// The combined client and server nonce.
    pub nonce: String,
    /// The salt for hashing the password.
    pub salt: Vec<u8>,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
}

impl ScramChallenge {
    /// Parses the server-first message.
    pub fn parse(message: &[u8]) -> Result<ScramChallenge> {
        let mut parts = std::str::from_utf8(message)?.splitn(3, ',');
        let mut part = |name: &str| parts.next().and_then(|part| part.strip_prefix(name)).context("bad part");
        Ok(ScramChallenge {
            nonce: part("r=")?.to_owned(),
            salt: STANDARD.decode(part("s=")?)?,
            iterations: part("i=")?.parse()?,
        })
    }
}

impl ScramClient {
    /// Starts an exchange with a random nonce.
    pub fn new(username: &str, password: &str) -> ScramClient {
        let nonce = STANDARD.encode(rand::random::<[u8; 18]>());
        let username = username.replace('=', "=3D").replace(',', "=2C");
        ScramClient { password: password.to_owned(), bare: format!("n={username},r={nonce}") }
    }

    /// Returns the client-first message.
    pub fn first(&self) -> Bytes {
        format!("n,,{}", self.bare).into()
    }

    /// Returns the client-final message and the expected server signature.
    pub fn last(&self, message: &[u8]) -> Result<(Bytes, Bytes)> {
        let challenge = ScramChallenge::parse(message)?;
        let own = self.bare.split_once(",r=").context("no client nonce")?.1;
        ensure!(challenge.nonce.len() > own.len() && challenge.nonce.starts_with(own), "{challenge:?}");
        let salted = salted(&self.password, &challenge.salt, challenge.iterations)?;
        let client_key = hmac(&salted, b"Client Key");
        let unproven = format!("c=biws,r={}", challenge.nonce);
        let signed = format!("{},{},{unproven}", self.bare, std::str::from_utf8(message)?);
        let mask = hmac(digest(&SHA256, &client_key).as_ref(), signed.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect();
        let signature = hmac(&hmac(&salted, b"Server Key"), signed.as_bytes());
        let last = format!("{unproven},p={}", STANDARD.encode(proof));
        Ok((last.into(), format!("v={}", STANDARD.encode(signature)).into()))
    }
}

fn salted(password: &str, salt: &[u8], iterations: u32) -> Result<Vec<u8>> {
    let mut salted = vec![0; 32];
    let rounds = NonZeroU32::new(iterations).context("no iterations")?;
    derive(PBKDF2_HMAC_SHA256, rounds, salt, password.as_bytes(), &mut salted);
    Ok(salted)
}

fn hmac(key: &[u8], message: &[u8]) -> Vec<u8> {
    sign(&Key::new(HMAC_SHA256, key), message).as_ref().to_vec()
}

/// An AUTH packet.
pub fn auth(reason: ReasonCode, method: &str, data: impl Into<Option<Bytes>>) -> Packet {
    let authentication = Authentication { method: method.parse().expect("text"), data: data.into() };
    Packet::Auth(Auth { reason, authentication: Some(authentication), properties: Default::default() })
}

/// Adds the client-first message to a CONNECT.
pub fn connect(mut connect: Connect, scram: &ScramClient) -> Packet {
    let authentication = Authentication { method: METHOD.parse().expect("text"), data: Some(scram.first()) };
    connect.properties.authentication = Some(authentication);
    Packet::Connect(Box::new(connect))
}

/// Expects a SCRAM AUTH packet with `reason`, and returns its data.
pub async fn expect_auth(raw: &mut RawMqttClient, reason: ReasonCode) -> Result<Bytes> {
    match raw.packet().await? {
        Packet::Auth(Auth { reason: told, authentication: Some(of), properties })
            if told == reason && of.method.as_str() == METHOD && properties == Default::default() =>
        {
            Ok(of.data.unwrap_or_default())
        }
        other => Err(raw.failed(&format!("AUTH {:#04x} was expected, not {other:?}", reason.code()))),
    }
}

/// Authenticates during CONNECT and returns the CONNACK. On success, verifies the server signature.
pub async fn log_in(raw: &mut RawMqttClient, packet: Connect, scram: &ScramClient) -> Result<ConnAck> {
    raw.send_packet(&connect(packet, scram)).await?;
    let challenge = expect_auth(raw, ReasonCode::ContinueAuthentication).await?;
    let (last, signature) = scram.last(&challenge)?;
    raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, last)).await?;
    let Packet::ConnAck(ack) = raw.packet().await? else { bail!(raw.failed("CONNACK was expected")) };
    let expected = Authentication { method: METHOD.parse()?, data: Some(signature) };
    if !ack.reason.is_error() && ack.properties.authentication.as_ref() != Some(&expected) {
        bail!(raw.failed("the server signature is missing or wrong"));
    }
    Ok(ack)
}

/// Re-authenticates, and expects success.
pub async fn reauthenticate(raw: &mut RawMqttClient, scram: &ScramClient) -> Result<()> {
    raw.send_packet(&auth(ReasonCode::ReAuthenticate, METHOD, scram.first())).await?;
    let challenge = expect_auth(raw, ReasonCode::ContinueAuthentication).await?;
    let (last, signature) = scram.last(&challenge)?;
    raw.send_packet(&auth(ReasonCode::ContinueAuthentication, METHOD, last)).await?;
    let told = expect_auth(raw, ReasonCode::Success).await?;
    ensure!(told == signature, raw.failed("the server signature is missing or wrong"));
    Ok(())
}
