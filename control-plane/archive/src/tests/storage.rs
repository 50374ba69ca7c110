//! Locations, uploads and downloads.

use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use super::*;

type TestResult = Result<(), Box<dyn std::error::Error>>;

#[test]
fn a_mistyped_url_is_never_a_directory() {
    for (text, expected) in [
        ("/backup/my plant", "/backup/my plant"),
        ("s3", "s3"),
        ("s3://bucket/", "s3://bucket"),
        (" S3://bucket//a/b ü/\r\n", "s3://bucket/a/b ü"),
    ] {
        assert_eq!(Location::parse(text).expect(text).to_string(), expected);
    }
    let wrong =
        "|s3:/b|s3//b|s3://|s3:///p|gs://b|\"s3://b\"|s3://id:hunter2@b|s3://b/../p|s3://b/p?region=x";
    for text in wrong.split('|') {
        assert!(!Location::parse(text).expect_err(text).contains("hunter2"));
    }
}

/// Opens a bucket on `server`, with one variable changed.
fn open_s3(server: &TcpListener, name: &str, value: &str) -> Result<Archive, Error> {
    let endpoint = format!("http://{}", server.local_addr().expect("is bound"));
    let mut variables = std::collections::BTreeMap::from([
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "id\n"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
    ]);
    variables.insert(name, value);
    Archive::open_with(&Location::parse("s3://bucket/plant").expect("is valid"), variables)
}

#[test]
fn a_wrong_variable_is_named_before_any_request() -> TestResult {
    let server = TcpListener::bind("127.0.0.1:0")?;
    let address = server.local_addr()?.to_string();
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_ACCESS_KEY_ID", "two\nlines"),
        ("AWS_SECRET_ACCESS_KEY", " "),
        ("AWS_REGION", "EU (Ireland)"),
        ("AWS_ALLOW_HTTP", ""),
        ("AWS_ENDPOINT_URL", address.as_str()),
    ] {
        let error = open_s3(&server, name, value).map(drop).expect_err(value).to_string();
        assert!(error.contains("s3://bucket/plant") && error.contains(name), "{error}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn every_request_to_a_silent_server_ends() -> TestResult {
    let server = TcpListener::bind("127.0.0.1:0")?;
    let archive = open_s3(&server, "AWS_REGION", "")?;
    let (header, _) = Log::new(ORIGINAL, 0).range(0, 0);
    let mistyped = open_s3(&server, "AWS_ENDPOINT_URL", &format!("http://{}x", server.local_addr()?));
    for result in [
        mistyped.map(drop),
        archive.catalog().await.map(drop),
        archive.contains("a").await.map(drop),
        archive.header(&crate::Segment { name: header.name, bytes: 1 }).await.map(drop),
        archive.put_segment(&secret(0), &header, &[], &[]).await.map(drop),
        archive.upload("a").write(&vec![0; 9 << 20]).await,
    ] {
        assert!(
            matches!(&result, Err(Error::Storage { path, .. }) if path.starts_with("s3://")),
            "{result:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_large_base_streams_and_appears_only_when_it_is_complete() -> TestResult {
    let parent = TempDir::new()?;
    let mebibytes = if is_long() { 4_200_u32 } else { 20 };
    let path = parent.path().join("new/archive");
    let archive = Archive::open(&Location::Directory(path.clone()))?;
    assert!(matches!(archive.catalog().await?.plan(None), Err(Error::NoBase { epoch: None, .. })));
    archive.upload("aborted.backup").write(&vec![0; 9 << 20]).await?;
    while std::fs::read_dir(&path)?.next().is_some() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    let header = Header { cluster: "plant".into(), revision: 1, audit: 0, time: Millis(0) };
    let (mut encryptor, start) = Encryptor::new(&secret(0), &header)?;
    let mut upload = archive.upload("a.backup");
    let chunk = |n: u32| n.to_be_bytes().repeat(1 << 18);
    upload.write(&start).await?;
    for n in 1..=mebibytes {
        upload.write(&encryptor.seal(chunk(n), n == mebibytes)?).await?;
    }
    assert!(!archive.contains("a.backup").await? && archive.catalog().await?.bases.is_empty());
    let bytes = upload.finish().await?;
    let plan = archive.catalog().await?.plan(None)?;
    assert_eq!((bytes, path.join("a.backup").metadata()?.permissions().mode() & 0o077), (plan.bytes(), 0));

    let (_, mut chunks) = crate::open_backup(&[secret(0)], archive.download(&plan.base))?;
    assert!((1..=mebibytes).all(|n| chunks.next_chunk() == Ok(Some(chunk(n)))));
    assert_eq!(chunks.next_chunk()?, None);
    Ok(())
}
