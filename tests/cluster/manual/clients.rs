//! Runs the programs of "Connect a client" as written, except for the port and the password.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::process::{OutputFollower, installed, python, run_with};

use super::read;
use super::tutorials::{command, start_cluster};

const OUTPUT_TIMEOUT: Duration = Duration::from_secs(90);
const PASSWORD: &str = "correct-horse";

#[tokio::test]
async fn the_python_example_works() -> Result<()> {
    follow("Python").await
}

#[tokio::test]
async fn the_javascript_example_works() -> Result<()> {
    follow("JavaScript").await
}

#[tokio::test]
async fn the_c_example_works_with_libmosquitto() -> Result<()> {
    follow("C").await
}

async fn follow(language: &str) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let cluster = start_cluster("revoq-local", directory.path()).await?;
    let address = cluster.lines_read().iter().find_map(|line| line.strip_prefix("tls "));
    let (_, port) = address.and_then(|address| address.rsplit_once(':')).context("there is no TLS port")?;
    let page = read("docs/clients.md")?.replace("8883", port).replace("PASSWORD", PASSWORD);
    let scripts: Vec<&str> = blocks(&page).filter_map(|block| block.strip_prefix("sh\n")).collect();
    let [issue, exchange, allow_passwords] = scripts[..] else { anyhow::bail!("unexpected {scripts:?}") };
    let reader = Reader { directory: directory.path(), example: Example::parse(&page, language)?, exchange };
    let manifest = installed("node/package.json")?;
    std::os::unix::fs::symlink(
        manifest.with_file_name("node_modules"),
        reader.directory.join("node_modules"),
    )?;

    reader.run(issue).await?;
    let mut program = reader.start(reader.example.source, "by-certificate").await?;
    reader.run("revoqctl device suspend sensor --wait").await?;
    program.wait_for_line("rejected: ", OUTPUT_TIMEOUT).await?;
    reader.send("while-offline").await?;
    reader.run("revoqctl device reactivate sensor --wait").await?;
    program.wait_for_line("command: while-offline", OUTPUT_TIMEOUT).await?;
    drop(program);

    reader.run(&format!("{{\n{allow_passwords}}} <<<{PASSWORD}")).await?;
    reader.start(&reader.example.with_username("sensor")?, "by-password").await?;

    let created = reader.run("revoqctl token create sensor --output json").await?;
    let created: serde_json::Value = serde_json::from_str(&created)?;
    let token = created["text"].as_str().context("no token was printed")?;
    reader.start(&reader.example.with_username(token)?, "by-token").await?;
    Ok(())
}

fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").skip(1).step_by(2)
}

/// The page's example for one language.
struct Example<'a> {
    file: &'a str,
    invocation: &'a str,
    source: &'a str,
    /// The line that sends a password instead of presenting a certificate.
    login: &'a str,
}

impl<'a> Example<'a> {
    fn parse(page: &'a str, language: &str) -> Result<Example<'a>> {
        let after = |text: &'a str, mark: &str| {
            text.split_once(mark).map(|(_, rest)| rest).with_context(|| format!("the page lacks {mark:?}"))
        };
        let code_after = |text: &'a str, mark: &str| {
            after(text, mark)?.split('`').nth(1).with_context(|| format!("no code follows {mark:?}"))
        };
        let section = after(page, &format!("\n## {language}\n"))?;
        Ok(Example {
            file: code_after(section, "Save the program as")?,
            invocation: code_after(section, ", and run")?,
            source: after(blocks(section).next().context("the section has no program")?, "\n")?,
            login: code_after(page, &format!("\n| {language} |"))?,
        })
    }

    fn with_username(&self, username: &str) -> Result<String> {
        let marked = self.source.lines().find(|line| line.ends_with(" credential"));
        let login = self.login.replace("\"sensor\"", &format!("{username:?}"));
        let source = self.source.replace(marked.context("no line is marked")?, &login);
        ensure!(!source.contains("key.pem"), "the program still presents a certificate");
        Ok(source)
    }
}

/// Someone who follows the page in `directory`.
struct Reader<'a> {
    directory: &'a Path,
    example: Example<'a>,
    /// The commands that print the reading and send `reboot`.
    exchange: &'a str,
}

impl Reader<'_> {
    async fn run(&self, script: &str) -> Result<String> {
        let mut shell = command("bash", self.directory)?;
        shell.env("REVOQ_CONTEXT", "revoq-data/administrator.toml").args(["-ec", script]);
        let done = run_with(&mut shell).await?;
        ensure!(done.code == 0, "{script}: {done:?}");
        Ok(done.out)
    }

    /// Checks the reading, and sends a command. The program subscribes before it publishes the reading.
    async fn send(&self, payload: &str) -> Result<()> {
        let reading = self.run(&self.exchange.replace("reboot", payload)).await?;
        ensure!(reading == "21.5\n", "the reading is {reading:?}");
        Ok(())
    }

    /// Starts the program, and checks that it receives `payload`.
    async fn start(&self, source: &str, payload: &str) -> Result<OutputFollower> {
        std::fs::write(self.directory.join(self.example.file), source)?;
        let (build, program) =
            self.example.invocation.split_once(" && ").unwrap_or(("", self.example.invocation));
        self.run(build).await?;
        // Each program would buffer its output, because a pipe is not a terminal.
        let script = format!("PATH=${{0%/*}}:${{1%/*}}:$PATH PYTHONUNBUFFERED=1 exec stdbuf -oL {program}");
        let mut shell = command("bash", self.directory)?;
        shell.args(["-c", &script]).arg(python("2.1.0")?).arg(installed("node/node")?);
        let mut program = OutputFollower::start(&mut shell)?;
        program.wait_for_line("connected", OUTPUT_TIMEOUT).await?;
        self.send(payload).await?;
        program.wait_for_line(&format!("command: {payload}"), OUTPUT_TIMEOUT).await?;
        Ok(program)
    }
}
