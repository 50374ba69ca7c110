//! Storage in an S3-compatible service.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{
    ClientConfigKey, ClientOptions, GetOptions, MultipartUpload, ObjectStore as _, ObjectStoreExt as _,
    RetryConfig, RetryError,
};

use super::{REQUEST_TIMEOUT, with_timeout, within};

/// Retries end early, so that the operator sees the service's error instead of a timeout.
const RETRIES_MAX: usize = 5;
/// Leaves time for a second DNS server, and for a TLS handshake on a saturated link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// The slowest supported uplink to S3, per second: 128 kbit/s. On a slower one, large uploads time out and
/// are repeated.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 16_000; // limit: archive
/// A service can take minutes to assemble the parts of an object.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(600);

/// The sets of variables that each select a source of credentials. Without one, the client would query the
/// instance metadata service unasked.
const CREDENTIAL_SOURCES: [&[Key]; 5] = [
    &[Key::AccessKeyId, Key::SecretAccessKey],
    &[Key::WebIdentityTokenFile, Key::RoleArn],
    &[Key::ContainerCredentialsRelativeUri],
    &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    &[Key::MetadataEndpoint],
];

/// These can also name a file, with the suffix `_FILE`.
const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

#[derive(Clone)]
pub(super) struct Bucket {
    client: AmazonS3,
    /// Adds a checksum to each upload. Object Lock requires one, but some providers reject it.
    checksum_client: AmazonS3,
    /// Selects the client of the next upload. It changes whenever the service rejects an upload.
    sends_checksum: Arc<AtomicBool>,
    /// Empty, or ends with a slash.
    prefix: Arc<str>,
}

impl Bucket {
    pub(super) fn open(bucket: &str, prefix: &str, variables: Vec<(String, String)>) -> io::Result<Bucket> {
        let retry = RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() };
        let builder =
            configure(variables).map_err(io::Error::other)?.with_bucket_name(bucket).with_retry(retry);
        let checksum =
            builder.get_config_value(&Key::Checksum).unwrap_or_else(|| Checksum::SHA256.to_string());
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Bucket {
            client: builder.clone().build()?,
            checksum_client: builder.with_config(Key::Checksum, checksum).build()?,
            sends_checksum: Arc::new(AtomicBool::new(true)),
            prefix: prefix.into(),
        })
    }

    pub(super) fn child(&self, name: &str) -> Bucket {
        Bucket { prefix: format!("{}{name}/", self.prefix).into(), ..self.clone() }
    }

    fn key(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)
    }

    pub(super) async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        let mut page_token = None;
        let prefix = (!self.prefix.is_empty()).then_some(&*self.prefix);
        loop {
            let options =
                PaginatedListOptions { delimiter: Some("/".into()), page_token, ..Default::default() };
            let page = with_timeout(self.client.list_paginated(prefix, options)).await?;
            for object in page.result.objects {
                let name = object.location.as_ref().strip_prefix(&*self.prefix);
                files.extend(name.map(|name| (name.to_owned(), object.size)));
            }
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(files);
            }
        }
    }

    pub(super) async fn size(&self, name: &str) -> io::Result<u64> {
        Ok(with_timeout(self.client.head(&self.key(name)?)).await?.size)
    }

    pub(super) async fn read(&self, name: &str, range: Range<u64>, mut data: Vec<u8>) -> io::Result<Bytes> {
        let key = self.key(name)?;
        let options = GetOptions::new().with_range(Some(range));
        let mut parts = with_timeout(self.client.get_opts(&key, options)).await?.into_stream();
        // Many reads share the link, so only a lack of progress is an error.
        while let Some(part) = with_timeout(parts.try_next()).await? {
            data.extend_from_slice(&part);
        }
        Ok(data.into())
    }

    pub(super) async fn delete(&self, names: &[String]) -> io::Result<()> {
        let keys = names.iter().map(|name| self.key(name)).collect::<io::Result<Vec<_>>>()?;
        let deleted = self.client.delete_stream(stream::iter(keys).map(Ok).boxed());
        let Err(error) = with_timeout(deleted.try_collect::<Vec<_>>()).await else { return Ok(()) };
        // The client's own message lists up to 1,000 keys.
        let reason =
            failed_request(&error).filter(|request| request.status().is_some()).map(ToString::to_string);
        Err(reason.map_or(error, io::Error::other))
    }
}

/// Returns the HTTP request that caused `error`.
fn failed_request(error: &io::Error) -> Option<&RetryError> {
    let mut cause: &(dyn std::error::Error + 'static) = error;
    while !cause.is::<RetryError>() {
        cause = cause.source()?;
    }
    cause.downcast_ref()
}

fn configure(variables: Vec<(String, String)>) -> Result<AmazonS3Builder, String> {
    // Each request has its own time limit. The client's default of 30 s is too short for a part on a slow link.
    let options = ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIMEOUT);
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    for (name, value) in variables {
        let (name, value) = match name.strip_suffix("_FILE").filter(|name| KEY_VARIABLES.contains(name)) {
            Some(variable) if !value.is_empty() => {
                let text = revoq_proto::input::read_text(value.as_ref());
                (variable.to_owned(), text.map_err(|error| format!("{name}: {error}"))?)
            }
            _ => (name, value),
        };
        // Templates leave unused variables empty, and a Kubernetes secret often ends with a newline.
        let value = value.trim();
        let key = name.to_ascii_lowercase().parse::<Key>().ok();
        let Some(key) = key.filter(|_| name.starts_with("AWS_") && !value.is_empty()) else { continue };
        // These go into URLs and headers, where an invalid character would fail without naming its variable.
        let is_valid = match key {
            Key::Endpoint | Key::S3Endpoint | Key::AccessKeyId | Key::Token => {
                value.chars().all(|c| c.is_ascii_graphic() && !"\"<>".contains(c))
            }
            Key::Region | Key::DefaultRegion => {
                value.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            }
            _ => true,
        };
        if !is_valid {
            return Err(format!("{name} contains a space, a quote or another invalid character"));
        }
        builder = builder.with_config(key, value);
    }
    let value = |key: &Key| builder.get_config_value(key);
    if !CREDENTIAL_SOURCES.iter().any(|keys| keys.iter().all(|key| value(key).is_some())) {
        return Err(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_METADATA_ENDPOINT to use the role of \
                    this instance"
                .to_owned(),
        );
    }
    let Some(endpoint) = value(&Key::S3Endpoint).or_else(|| value(&Key::Endpoint)) else {
        return Ok(builder);
    };
    let allows_http = value(&Key::Client(ClientConfigKey::AllowHttp)).is_some_and(|value| value != "false");
    match url::Url::parse(&endpoint).as_ref().map(url::Url::scheme) {
        Ok("https") => Ok(builder),
        // Plain HTTP must also work on a system without CA certificates.
        Ok("http") if allows_http && value(&Key::AccessKeyId).is_some() => {
            Ok(builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true"))
        }
        Ok("http") if allows_http => Ok(builder),
        Err(error) if *error != url::ParseError::RelativeUrlWithoutBase => {
            Err(format!("AWS_ENDPOINT_URL is not a URL: {error}"))
        }
        _ => {
            Err("AWS_ENDPOINT_URL must start with https://, or with http:// if AWS_ALLOW_HTTP is true"
                .to_owned())
        }
    }
}

/// An object that is being written. Dropping it aborts its multipart upload.
pub(super) struct PartialObject {
    bucket: Bucket,
    has_checksum: bool,
    upload: Option<Box<dyn MultipartUpload>>,
}

impl PartialObject {
    pub(super) fn new(bucket: Bucket) -> PartialObject {
        let has_checksum = bucket.sends_checksum.load(Ordering::Relaxed);
        PartialObject { bucket, has_checksum, upload: None }
    }

    pub(super) async fn append(&mut self, name: &str, part: Vec<u8>, is_last: bool) -> io::Result<()> {
        let sent = self.send(name, part, is_last).await;
        let status = sent.as_ref().err().and_then(failed_request).and_then(RetryError::status);
        // Providers have no common error code for a missing or an unsupported checksum.
        if status.is_some_and(|status| matches!(status.as_u16(), 400 | 403 | 501)) {
            self.bucket.sends_checksum.store(!self.has_checksum, Ordering::Relaxed);
        }
        sent
    }

    async fn send(&mut self, name: &str, part: Vec<u8>, is_last: bool) -> io::Result<()> {
        let client = if self.has_checksum { &self.bucket.checksum_client } else { &self.bucket.client };
        let key = self.bucket.key(name)?;
        let limit = REQUEST_TIMEOUT + Duration::from_secs(part.len() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let upload = match self.upload.take() {
            Some(upload) => upload,
            None if is_last => return within(limit, client.put(&key, part.into())).await.map(drop),
            None => with_timeout(client.put_multipart(&key)).await?,
        };
        let upload = self.upload.insert(upload);
        within(limit, upload.put_part(part.into())).await?;
        if is_last {
            within(COMPLETION_TIMEOUT, upload.complete()).await?;
            self.upload = None;
        }
        Ok(())
    }
}

impl Drop for PartialObject {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) = (self.upload.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { with_timeout(upload.abort()).await });
        }
    }
}
