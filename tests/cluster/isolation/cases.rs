//! Individual tenant isolation rules.

use anyhow::{Result, ensure};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use revoq_proto::v1::topics_client::TopicsClient;
use tokio::time::timeout;
use tonic::Code;

use super::fixture::{
    ACME, IsolationFixture, RIVAL, TIMEOUT, administrator, api_client, browser, call, call_on, change,
    message, start_lab,
};
use super::transport::grpc;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrators_and_tokens_stop_working_with_their_tenant() -> Result<()> {
    let lab = start_lab().await?;
    call::<()>(&lab, "Tenants.Create", message!(CreateTenantRequest, name: ACME)).await?;
    let olga = administrator(&lab, ACME, "olga").await?;
    let token = api_client(&lab, ACME, "ci").await?;
    let console = browser(&lab, olga.clone()).await?;
    let follow = message!(FollowRequest, of: v1::follow_request::Of::Filter("#".to_owned()));
    let mut followed = TopicsClient::new(olga.clone()).follow(follow).await?.into_inner();
    for (transition, state) in [
        (v1::Transition::Suspend, "suspended"),
        (v1::Transition::Reactivate, "active"),
        (v1::Transition::Revoke, "revoked"),
        (v1::Transition::Delete, "deleted"),
    ] {
        change(&lab, transition, Selector::Tenant(ACME.to_owned())).await?;
        for reply in [
            token.send("POST", "/api/v1/messages", r#"{"topic": "a"}"#).await?,
            token.send("POST", "/api/v1/access", r#"{"name": "more", "role": "auditor"}"#).await?,
            token.send("GET", "/api/v1/audit", "").await?,
            token.send("GET", "/api/v1/sessions", "").await?,
            console.send("GET", "/audit", "").await?,
            grpc(olga.clone(), "Audit.List", None, &[]).await?,
        ] {
            let is_refused = !reply.is_ok && reply.to_string().contains(&format!("enant acme is {state}"));
            ensure!(if state == "active" { reply.is_ok } else { is_refused }, "{state}: {reply}");
        }
        if state == "suspended" {
            let end = loop {
                if let Err(status) =
                    timeout(TIMEOUT, followed.message()).await?.map(|next| next.expect("no clean end"))
                {
                    break status;
                }
            };
            ensure!(end.code() == Code::PermissionDenied, "an open stream ends: {end}");
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_explanation_does_not_reveal_the_first_use_rule_of_another_tenant() -> Result<()> {
    const EXPLAIN: &str = "Certificates.ExplainFirstUse";
    let fixture = IsolationFixture::start().await?;
    let lab = &fixture.lab;
    let chain = &fixture.rival.credentials.first_use;
    let olga = administrator(lab, ACME, "olga").await?;
    let request = prost::Message::encode_to_vec(chain);
    let without_rule = grpc(olga.clone(), EXPLAIN, None, &request).await?.to_string();
    let rule = message!(SetFirstUseRequest, tenant: RIVAL, name: "plant", first_use: v1::FirstUse::default());
    call::<()>(lab, "Authorities.SetFirstUse", rule).await?;
    let whole: v1::ExplainResponse = call(lab, EXPLAIN, chain.clone()).await?;
    ensure!(whole.checks[0].subject.contains("rival/stock"), "{whole:?}");
    for (channel, scope) in [(olga, None), (lab.channel(0)?, Some(ACME))] {
        let reply = grpc(channel, EXPLAIN, scope, &request).await?;
        ensure!(!reply.is_ok && reply.to_string() == without_rule, "{reply}, not {without_rule}");
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conflict_with_another_tenant_says_only_in_use() -> Result<()> {
    let fixture = IsolationFixture::start().await?;
    let olga = administrator(&fixture.lab, ACME, "olga").await?;
    for (material, is_own) in [(&fixture.rival.credentials, false), (&fixture.acme.credentials, true)] {
        let trust =
            message!(TrustAuthorityRequest, name: "again", certificate: material.authority_pem.clone());
        let register =
            message!(RegisterCertificateRequest, device: "again", certificate: material.leaf_pem.clone());
        let token = message!(CreateTokenRequest, device: "again", text: &material.token_text);
        for refusal in [
            call_on::<()>(olga.clone(), "Authorities.Trust", trust).await,
            call_on::<()>(olga.clone(), "Certificates.Register", register).await,
            call_on::<()>(olga.clone(), "Tokens.Create", token).await,
        ] {
            let text = refusal.expect_err("a conflict").to_string();
            let names_holder = text.contains("own-meter") || text.contains("acme/plant");
            ensure!(if is_own { names_holder } else { text.ends_with("; it is in use") }, "{text}");
        }
    }
    let request = || message!(ListAuditRequest, page_size: 1_000_u32);
    let own: v1::ListAuditResponse = call_on(olga, "Audit.List", request()).await?;
    let conflicts: Vec<_> = own.entries.iter().filter(|entry| entry.outcome == "exists").collect();
    ensure!(
        conflicts.len() == 6 && conflicts.iter().all(|entry| entry.detail.ends_with("in use")),
        "{conflicts:?}"
    );
    let whole: v1::ListAuditResponse = call(&fixture.lab, "Audit.List", request()).await?;
    ensure!(
        whole.entries.iter().any(|entry| entry.detail.contains("it is authority rival/plant")),
        "{whole:?}"
    );
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_sees_its_own_fences_refusals_and_topic_maps() -> Result<()> {
    let fixture = IsolationFixture::start().await?;
    let IsolationFixture { lab, acme, rival, .. } = &fixture;
    let olga = administrator(lab, ACME, "olga").await?;
    let cut = async |channel, revision: u64| {
        let fence: v1::FenceUpdate =
            call_on(channel, "Credentials.Fence", message!(FenceRequest, revision: revision)).await?;
        ensure!(fence.complete, "{fence:?}");
        Ok(fence.nodes.iter().map(|node| node.sessions_cut).sum::<u64>())
    };
    ensure!(
        cut(olga.clone(), acme.cut_revision).await? == 1 && cut(olga.clone(), rival.cut_revision).await? == 0
    );
    ensure!(cut(lab.channel(0)?, rival.cut_revision).await? == 1);

    change(lab, v1::Transition::Suspend, rival.pump.selector()).await?;
    for _ in 0..25 {
        ensure!(lab.try_connect(0, &rival.pump, "again").await?.is_err());
    }
    let refused: v1::ListRefusalsResponse = call_on(olga.clone(), "Sessions.Refused", ()).await?;
    ensure!(refused.refusals.iter().map(|one| &one.device).eq(["own-valve"]), "{refused:?}");

    call_on::<()>(
        olga.clone(),
        "Sessions.Disconnect",
        message!(DisconnectSessionsRequest, client_id: "online"),
    )
    .await?;
    let log: v1::ListAuditResponse = call_on(olga, "Audit.List", ()).await?;
    for subject in ["topic map acme/me/#", "sessions of tenant acme"] {
        ensure!(log.entries.iter().any(|entry| entry.subject == subject), "{subject}: {log:?}");
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_tenant_names_its_own_tokens() -> Result<()> {
    let lab = start_lab().await?;
    let mut clients = Vec::new();
    for tenant in [ACME, RIVAL, "default"] {
        if tenant != "default" {
            call::<()>(&lab, "Tenants.Create", message!(CreateTenantRequest, name: tenant)).await?;
        }
        clients.push(api_client(&lab, tenant, "ci").await?);
        ensure!(api_client(&lab, tenant, "ci").await.is_err(), "a name is unique within {tenant}");
    }
    let root = api_client(&lab, "", "root").await?;
    let ambiguous = root.send("DELETE", "/api/v1/access/ci", "").await?;
    ensure!(!ambiguous.is_ok && ambiguous.to_string().contains("several tenants"), "{ambiguous}");
    // A cluster-wide administrator with the same name must still exist after every token is removed.
    let person = message!(IssueAdministratorRequest, name: "ci", role: v1::Role::Auditor);
    call::<()>(&lab, "Administrators.Issue", person).await?;
    for (removed, query) in ["?tenant=acme", "?tenant=rival", ""].into_iter().enumerate() {
        let reply = root.send("DELETE", &format!("/api/v1/access/ci{query}"), "").await?;
        ensure!(reply.is_ok, "{reply}");
        for (n, client) in clients.iter().enumerate() {
            let reply = client.send("GET", "/api/v1/devices", "").await?;
            ensure!(reply.is_ok == (n > removed), "token {n} after removal {removed}: {reply}");
        }
    }
    let left: v1::ListAdministratorsResponse = call(&lab, "Administrators.List", ()).await?;
    let left: Vec<_> = left.administrators.iter().filter(|one| one.name == "ci").collect();
    ensure!(matches!(left[..], [person] if !person.by_token), "{left:?}");
    lab.cluster.shutdown().await;
    Ok(())
}
