//! The live sessions of several broker nodes come in pages.

use anyhow::{Context, Result, ensure};
use revoq_tests::InProcessTestCluster;
use revoq_tests::process::run;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_list_each_session_once_while_others_leave() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    lab.wait_feature("format-6").await?;
    let pump = lab.issue("pump").await?;
    let stolen = lab.issue("stolen").await?;
    let _stolen = lab.connect(1, &stolen, "thief").await?;
    let mut clients = Vec::new();
    for number in 0..12 {
        clients.push((format!("c{number}"), lab.connect(number % 2, &pump, &format!("c{number}")).await?));
    }
    let token = lab.revoqctl_ok(&["api-token", "create", "ci", "--role", "auditor"]).await?;
    let get = async |query: String| -> Result<Value> {
        let url = format!("http://{}/api/v1/sessions?{query}", lab.rest(0)?);
        let done = run("curl", ["-sS", "--noproxy", "*", "--oauth2-bearer", token.trim(), &url]).await?;
        serde_json::from_str(&done.out).with_context(|| format!("{done:?}"))
    };
    let names = |page: &Value| -> Vec<String> {
        let items = page["items"].as_array().into_iter().flatten();
        items.filter_map(|session| session["client_id"].as_str().map(str::to_owned)).collect()
    };
    assert_eq!(names(&get("device=stolen".to_owned()).await?), ["thief"]);

    for (query, count) in [("device=pump", 12), ("tenant=default", 13), ("", 13)] {
        let mut listed = Vec::new();
        let mut cursor = Some(String::new());
        while let Some(next) = cursor {
            let page = get(format!("limit=2&cursor={next}&{query}")).await?;
            ensure!((1..=2).contains(&names(&page).len()) && page["missing"][0].is_null(), "{page}");
            listed.extend(names(&page));
            cursor = page["next"].as_str().map(str::to_owned);
            if query.is_empty() {
                clients.retain(|(name, _)| !listed.contains(name));
            }
        }
        assert_eq!(listed.len(), count, "{query}: {listed:?}");
        listed.sort();
        listed.dedup();
        assert_eq!(listed.len(), count, "{query}: {listed:?}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}
