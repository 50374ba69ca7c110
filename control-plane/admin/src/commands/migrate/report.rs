//! The plan and the result of an import, as text or as a document.

use std::collections::BTreeSet;
use std::mem::discriminant;

use revoq_credentials::x509;
use serde::Serialize;

use crate::mosquitto::findings::Findings;
use crate::mosquitto::steps::Step;
use crate::view::printable;

/// The number of consecutive changes of one kind that the text shows.
const SHOWN_MAX: usize = 5;

#[derive(Serialize)]
pub(super) struct ImportReport<'a> {
    pub(super) tenant: String,
    pub(super) dry_run: bool,
    pub(super) applied: bool,
    pub(super) revision: Option<u64>,
    pub(super) files: BTreeSet<String>,
    pub(super) listeners: Vec<String>,
    pub(super) changes: Vec<&'a Step>,
    pub(super) wider_access: Vec<&'static str>,
    #[serde(flatten)]
    pub(super) findings: Findings,
    pub(super) broker_config_file: String,
    pub(super) broker_config: &'a str,
}

impl ImportReport<'_> {
    pub(super) fn plan(&self) -> String {
        let mut changes = Vec::new();
        for run in self.changes.chunk_by(|a, b| discriminant(*a) == discriminant(*b)) {
            changes.extend(run.iter().take(SHOWN_MAX).map(|step| describe(step)));
            if run.len() > SHOWN_MAX {
                changes.push(format!("and {} more; -o json lists all", run.len() - SHOWN_MAX));
            }
        }
        let sections = [
            section("Files read", &self.files),
            section(&format!("Listeners for {}", self.broker_config_file), &self.listeners),
            section(&format!("Changes in tenant {}", self.tenant), changes),
            section("Not imported", &self.findings.not_imported),
            section("Imported with differences", &self.findings.differences),
            section("Wider access", &self.wider_access),
        ];
        sections.into_iter().flatten().collect::<Vec<_>>().join("\n")
    }

    pub(super) fn result(&self) -> String {
        let ImportReport { tenant, broker_config_file, .. } = self;
        let state =
            self.revision.map_or("is up to date".to_owned(), |at| format!("is imported; revision {at}"));
        format!(
            "tenant {tenant} {state}\n\
             If mosquitto still serves your clients:\n\
             1. Before you stop it, run `revoq-broker --check --config {broker_config_file}` \
             with each node's other flags\n\
             2. Stop mosquitto, and run the same command without --check\n"
        )
    }
}

fn section(title: &str, items: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    let lines: Vec<_> = items.iter().flat_map(|item| item.lines()).map(printable).collect();
    (!lines.is_empty()).then(|| format!("{title}:\n  {}\n", lines.join("\n  ")))
}

fn describe(step: &Step) -> String {
    match step {
        Step::CreateTenant => "create the tenant".to_owned(),
        Step::ApplyPolicy { name, text, .. } => {
            format!("apply policy {name}\n{}", text.trim_end()).replace('\n', "\n    ")
        }
        Step::DeletePolicy { name } => format!("delete policy {name}"),
        Step::CreateDevice { name, .. } => format!("create device {name}"),
        Step::LabelDevice { name, .. } => format!("change the labels of device {name}"),
        Step::SetPassword { username, .. } => format!("set the password of {username}"),
        Step::DisablePassword { username, .. } => format!("disable the suspended password of {username}"),
        Step::DeletePassword { username } => format!("delete the password of {username}"),
        Step::TrustAuthority { name, certificate } => {
            format!("trust {} as {name}", x509::parse(certificate).map_or_default(|it| it.subject_text))
        }
        Step::ImportCrl { name, .. } => format!("import the CRL of {name}"),
        Step::RegisterOnFirstUse { name, .. } => format!("register the certificates of {name} on first use"),
        Step::SetSetting { key, before, value } => {
            format!("change the cluster setting {key} from {before} to {value}")
        }
        Step::ConfigureBridge { name, url, topics, options, is_new, .. } => {
            let verb = if *is_new { "create" } else { "update" };
            format!("{verb} bridge {name} to {url}\n    topic {}\n    {options}", topics.join("\n    topic "))
        }
        Step::Fence => "wait for the broker nodes".to_owned(),
    }
}
