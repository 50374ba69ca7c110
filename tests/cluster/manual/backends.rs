//! Runs the programs of "Write a backend" as written, with generated clients, and loses every response once.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_credentials::pem;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::process::{installed, run_with};
use revoq_tests::released::SEVENTH;
use revoq_tests::{InProcessTestCluster, until};
use tokio::process::Command;

use super::{read, root};

const GUIDE: &str = "docs/guides/backends.md";
const DEVICES: u64 = 2_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_generated_from_openapi_runs_the_workflow() -> Result<()> {
    follow(&read(GUIDE)?, "REST").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stubs_from_grpcio_tools_run_the_workflow() -> Result<()> {
    follow(&read(GUIDE)?, "gRPC").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_programs_of_the_previous_guide_run_unchanged_with_releases() -> Result<()> {
    let mut git = Command::new("git");
    let page = run_with(git.current_dir(root()).arg("show").arg(format!("{SEVENTH}:{GUIDE}"))).await?;
    ensure!(page.code == 0, "{}", page.err);
    follow(&page.out, "gRPC").await?;
    follow(&page.out, "REST").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_generated_typescript_client_imports_lists_and_publishes_without_naming_a_tenant() -> Result<()> {
    const GENERATE: &str = r#"
        ln -s "$NODE/node_modules" .
        echo '{"type": "module"}' >package.json
        cp "$PROTO/../../tests/clients/grpc-client.mts" .
        python -m grpc_tools.protoc -I "$PROTO" --es_out=. --es_opt=import_extension=js "$PROTO"/revoq/v1/*.proto
        tsc --noEmit --strict --skipLibCheck --module nodenext --types node grpc-client.mts"#;
    let lab = InProcessTestCluster::start(1, 1).await?;
    let reader = Reader { lab: &lab, token: String::new() };
    let factory = ExternalAuthority::root("Factory")?;
    std::fs::write(lab.directory().join("factory.pem"), factory.pem())?;
    let mut leaves = Vec::new();
    for number in 0..3 {
        let leaf = factory.leaf(&format!("pump-{number}"), number + 1)?;
        std::fs::write(
            lab.directory().join(format!("{number}.pem")),
            pem::encode(pem::CERTIFICATE, &leaf.chain[0]),
        )?;
        leaves.push(leaf);
    }
    reader.run(GENERATE).await?;
    ensure!(!lab.directory().join("revoq/internal").exists(), "users compile an internal service");
    assert_eq!(
        reader.run("node grpc-client.mts import factory.pem 0.pem 1.pem 2.pem").await?,
        "imported 3\n"
    );

    let mut pumps = Vec::new();
    for number in [1, 2] {
        let name = format!("pump-{number}");
        let connect = || lab.connect_leaf(0, &leaves[number], &name);
        let mut pump = until("the broker node knows the authority", Duration::from_secs(60), connect).await?;
        pump.subscribe(&format!("devices/{name}/command")).await?;
        pumps.push(pump);
    }
    ensure!(lab.connect_leaf(0, &leaves[0], "pump-0").await?.is_none(), "the revoked certificate connects");
    assert_eq!(reader.run("node grpc-client.mts command").await?, "1 of 2\n".repeat(2));
    for pump in &mut pumps {
        ensure!(pump.next_message().await?.payload[..] == b"open"[..]);
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// The first code block of a language.
fn block<'a>(text: &'a str, language: &str) -> Result<&'a str> {
    let mut blocks = text.split("```").skip(1).step_by(2);
    blocks
        .find_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .context("a code block is missing")
}

/// Someone who follows the page.
struct Reader<'a> {
    lab: &'a InProcessTestCluster,
    token: String,
}

impl Reader<'_> {
    async fn run(&self, script: &str) -> Result<String> {
        let node = installed("node/node")?.with_file_name("");
        let python = installed("python/api-clients/bin/python")?.with_file_name("");
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let tools = [python, node.join("node_modules/.bin"), node.clone()];
        let path = std::env::join_paths(tools.into_iter().chain(std::env::split_paths(&inherited)))?;
        let mut shell = Command::new("bash");
        shell.args(["-ec", script]).current_dir(self.lab.directory()).env("PATH", path).env("NODE", node);
        shell.env("REVOQ_URL", format!("http://{}", self.lab.rest(0)?)).env("REVOQ_TOKEN", self.token.trim());
        shell.env("REVOQ_CONTEXT", self.lab.bundle_path()).env("PROTO", root().join("proto/proto"));
        shell.env("LOSE", root().join("tests/clients/lose_responses.py")).env("no_proxy", "127.0.0.1");
        let done = run_with(&mut shell).await?;
        ensure!(done.code == 0, "{script}: {}{}", done.out, done.err);
        Ok(done.out)
    }
}

async fn follow(page: &str, section: &str) -> Result<()> {
    let usage = block(page, "sh")?.replace("python ", "python \"$LOSE\" ");
    let [onboard, list, command, suspend] = usage.lines().collect::<Vec<_>>()[..] else {
        anyhow::bail!("unexpected {usage}");
    };
    let (_, section) = page.split_once(&format!("\n## {section}\n")).context("the section is missing")?;

    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.wait_feature("format-6").await?;
    let token = lab.revoqctl_ok(&["api-token", "create", "backend", "--role", "administrator"]).await?;
    let reader = Reader { lab: &lab, token };
    let factory = ExternalAuthority::root("Factory")?;
    std::fs::write(lab.directory().join("backend.py"), block(section, "python")?)?;
    std::fs::write(lab.directory().join("factory.pem"), factory.pem())?;
    std::fs::create_dir(lab.directory().join("fleet"))?;
    let mut leaves = Vec::new();
    for number in 0..DEVICES {
        let leaf = factory.leaf(&format!("pump-{number}"), number + 1)?;
        let file = lab.directory().join(format!("fleet/{number}.pem"));
        std::fs::write(file, pem::encode(pem::CERTIFICATE, &leaf.chain[0]))?;
        leaves.push(leaf);
    }

    reader.run(block(section, "sh")?).await?;
    assert_eq!(reader.run(onboard).await?, "imported 1000\n".repeat(2));
    let listed = reader.run(list).await?;
    let expected: BTreeSet<_> = (0..DEVICES).map(|number| format!("pump-{number} active")).collect();
    ensure!(listed.lines().eq(expected.iter().map(String::as_str)), "{listed}");

    let connect = || lab.connect_leaf(0, &leaves[7], "pump-7");
    let mut pump = until("the broker node knows the tenant", Duration::from_secs(60), connect).await?;
    pump.subscribe("devices/pump-7/command").await?;
    let reply = async {
        ensure!(pump.next_message().await?.payload[..] == b"open"[..]);
        pump.publish_acknowledged("devices/pump-7/command/reply", "opened").await
    };
    assert_eq!(tokio::try_join!(reader.run(command), reply)?.0, "opened\n");
    ensure!(reader.run(suspend).await?.ends_with("suspended everywhere\n"));
    let mut duplicates = 0;
    pump.listen(|_| duplicates += 1).await;
    assert_eq!(duplicates, 0);
    ensure!(lab.connect_leaf(0, &leaves[7], "pump-7").await?.is_none());
    lab.cluster.shutdown().await;
    Ok(())
}
