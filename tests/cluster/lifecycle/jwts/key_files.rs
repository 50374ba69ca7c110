//! Issuers whose keys come from files.

use anyhow::{Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::{node, run_with};

use super::{JwtSessions, Provider, allow_jwts, change, ctl, expect_rejected, fails, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_key_type_verifies_from_a_jwks_and_from_pem() -> Result<()> {
    const KEYS: &str = "RS256-a,PS256-b,ES256-c,ES384-d,EdDSA-e";
    let lab = InProcessTestCluster::start(1, 1).await?;
    let provider = Provider::start(KEYS).await?;
    allow_jwts(&lab).await?;
    change(&lab, &format!("{} --create-devices", provider.trust_command())).await?;
    for key in KEYS.split(',') {
        JwtSessions::open(&lab, provider.token("pump", key).await?).await?;
        write(&lab, key, provider.call(&format!("pem?key={key}")).await?)?;
    }
    let mut previous: Option<JwtSessions> = None;
    for key in KEYS.split(',') {
        change(&lab, &format!("jwt set sso --key {key}")).await?;
        let sessions = JwtSessions::open(&lab, provider.token("pump", key).await?).await?;
        if let Some(replaced) = previous.replace(sessions) {
            replaced.ended(&lab, "sign").await?;
        }
    }
    ensure!(ctl(&lab, "jwt set sso --key EdDSA-e").await?["changed"] == false);
    fails(&lab, "jwt refresh sso", "no JWKS URL").await?;
    fails(&lab, "jwt set sso --interval 1m", "needs a JWKS URL").await?;
    fails(&lab, "jwt set sso --secret-file RS256-a", "--key").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_is_never_shown_and_survives_key_rotation() -> Result<()> {
    const SECRET: &str = "correct horse battery staple, twice";
    const SIGN: &str = "new (require('jose').SignJWT)({ iss: 'factory', aud: 'revoq', sub: 'pump' })
        .setProtectedHeader({ alg: 'HS256' }).setExpirationTime('1h')
        .sign(Buffer.from(process.argv[1])).then(console.log)";
    let lab = InProcessTestCluster::start(1, 1).await?;
    allow_jwts(&lab).await?;
    write(&lab, "secret", format!("\u{feff}{SECRET}\r\n"))?;
    change(&lab, "jwt trust sso --issuer factory --audience revoq --secret-file secret --create-devices")
        .await?;
    fails(&lab, "jwt set sso --algorithms HS512", "any of HS256").await?;
    ctl(&lab, "cluster rotate-key").await?;
    let lab = lab.restart().await?;
    let jwt = run_with(node()?.args(["-e", SIGN, SECRET])).await?.out;
    for subject in ["Kiosk ", "\u{212a}iosk"] {
        let other = run_with(node()?.args(["-e", &SIGN.replace("pump", subject), SECRET])).await?.out;
        expect_rejected(&lab, &other, "NFC").await?;
    }
    write(&lab, "token.jwt", &jwt)?;
    JwtSessions::open_eventually(&lab, jwt)
        .await?
        .cut_by(&lab, "jwt revoke sso --jwt-file token.jwt", "revoked")
        .await?;
    for line in ["jwt show sso", "audit list --all"] {
        ensure!(!ctl(&lab, line).await?.to_string().contains(SECRET), "{line}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}
