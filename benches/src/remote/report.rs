//! Writes results as text, JSON and HTML, and reads the JSON back from files and logs.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::arguments::OutputArguments;
use super::html;
use super::results::WorkerResult;
use super::summary::Summary;
use crate::report::progress::note;

const FORMAT: u32 = 1;
/// The first key of a document, by which it is found in a log.
const MARKER: &str = "\"revoq_bench_cluster\"";

#[derive(Serialize)]
struct Document<'a> {
    revoq_bench_cluster: u32,
    summary: &'a Summary<'a>,
    workers: &'a [WorkerResult],
}

/// The part of a [`Document`] that cannot be computed again.
#[derive(Deserialize)]
struct StoredDocument {
    revoq_bench_cluster: u32,
    workers: Vec<WorkerResult>,
}

/// Writes all outputs, and then fails if the run did.
pub(super) fn publish(workers: &[WorkerResult], output: &OutputArguments) -> Result<()> {
    let summary = Summary::of(workers);
    note(format_args!("\n{summary}"));
    let json = serde_json::to_string(&Document { revoq_bench_cluster: FORMAT, summary: &summary, workers })?;
    match &output.json {
        // A file that cannot be written must not cost the result of a long run.
        Some(path) => write(path, &json).inspect_err(|_| note(&json))?,
        None => writeln!(std::io::stdout(), "{json}").context("printing the result")?,
    }
    if let Some(path) = &output.html {
        write(path, &html::page(&summary).into_string())?;
    }
    ensure!(summary.failures.is_empty(), "the load test failed:\n  {}", summary.failures.join("\n  "));
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, format!("{text}\n")).with_context(|| format!("writing {}", path.display()))
}

/// Reads the results of distinct workers with the same cluster and workload. Each file must hold at least one.
pub(super) fn read(files: &[PathBuf]) -> Result<Vec<WorkerResult>> {
    let mut workers = Vec::new();
    for path in files {
        let place = || format!("reading {}", path.display());
        let text = revoq_proto::input::text(&std::fs::read(path).with_context(place)?)
            .with_context(place)?
            .into_owned();
        collect(&text, &mut workers).with_context(place)?;
    }
    Ok(workers)
}

fn collect(text: &str, workers: &mut Vec<WorkerResult>) -> Result<()> {
    let before = workers.len();
    // A JSON tool may have reordered the keys of a file.
    let is_one_document = serde_json::from_str::<StoredDocument>(text).is_ok();
    for (position, _) in text.match_indices(MARKER) {
        let start = if is_one_document { 0 } else { text[..position].rfind('{').unwrap_or(position) };
        let document = StoredDocument::deserialize(&mut serde_json::Deserializer::from_str(&text[start..]))
            .with_context(|| {
            let line = text[..start].matches('\n').count() + 1;
            format!("the result that starts on line {line} is truncated or invalid")
        })?;
        let format = document.revoq_bench_cluster;
        ensure!(format == FORMAT, "format {format} is unknown: use the revoq-bench that wrote the result");
        for worker in document.workers {
            workers.iter().try_for_each(|other| check_mergeable(&worker, other))?;
            workers.push(worker);
        }
    }
    ensure!(
        workers.len() > before,
        "there is no result of `revoq-bench cluster`: check that the worker finished"
    );
    Ok(())
}

fn check_mergeable(worker: &WorkerResult, other: &WorkerResult) -> Result<()> {
    let a = &worker.tenant;
    let b = &other.tenant;
    ensure!(a != b, "the result of {a} appears twice: give each result once");
    ensure!(
        worker.cluster == other.cluster,
        "{a} and {b} measured different clusters: report them separately"
    );
    ensure!(
        worker.workload == other.workload,
        "the workloads differ: report them separately\n{a}: {}\n{b}: {}",
        worker.workload,
        other.workload
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(tenant: &str) -> String {
        let workers = &[WorkerResult { tenant: tenant.to_owned(), ..WorkerResult::default() }];
        let document = Document { revoq_bench_cluster: FORMAT, summary: &Summary::of(workers), workers };
        serde_json::to_string(&document).expect("a document is JSON")
    }

    #[test]
    fn results_are_found_in_prefixed_logs_and_in_reformatted_json() -> Result<()> {
        let a = document("a");
        let b = document("b").replace('{', "{\n  ");
        let mut workers = Vec::new();
        collect(&format!("[pod/a] measuring\r\n[pod/a] {a}\r\nError: {{\n{b}"), &mut workers)?;
        collect(&document("c").replacen('{', r#"{"first":{},"#, 1), &mut workers)?;
        assert_eq!(workers.len(), 3);
        Ok(())
    }

    #[test]
    fn results_that_cannot_be_merged_are_errors() {
        let a = document("a");
        let b = document("b");
        for (text, expected) in [
            ("measuring".to_owned(), "no result"),
            (format!("{a}\n{}", &b[..100]), "line 2 is truncated"),
            (format!("{a}\n{a}"), "appears twice"),
            (a.replacen(":1,", ":2,", 1), "format 2"),
            (format!("{a}\n{}", b.replace("\"rate\":0", "\"rate\":1")), "workloads differ"),
            (format!("{a}\n{}", b.replace("\"cluster\":\"", "\"cluster\":\"x")), "different clusters"),
        ] {
            let error = collect(&text, &mut Vec::new()).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
