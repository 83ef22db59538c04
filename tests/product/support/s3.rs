//! A mock of an S3 bucket with versioning. It counts requests, and has faults on demand.
//! It also understands the requests of Google Cloud Storage and Azure that a backup needs.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use ::http::request::Parts;
use ::http::{Method, Request, Response};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::net::TcpListener;

const MODIFIED: &str = "Thu, 01 Jan 2026 00:00:00 GMT";

/// The server; it serves until the test's runtime ends.
pub(crate) struct MockS3 {
    pub(crate) address: SocketAddr,
    bucket: Arc<Mutex<Bucket>>,
}

#[derive(Default)]
pub(crate) struct Bucket {
    /// `None` is a delete marker.
    pub(crate) objects: BTreeMap<String, Option<Bytes>>,
    pub(crate) counts: Counts,
    /// As with Object Lock.
    pub(crate) needs_checksum: bool,
    /// As with SeaweedFS: a listing silently ends after this many objects and markers.
    pub(crate) listed_max: Option<usize>,
    pub(crate) is_read_only: bool,
    pub(crate) is_missing: bool,
    /// As with Google, which honours only its own condition.
    pub(crate) ignores_conditions: bool,
    /// Whether a conditional write that applies gets a 500.
    pub(crate) fails_after_writing: bool,
    pub(crate) throttled_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) puts: u32,
    pub(crate) lists: u32,
    pub(crate) reads: u32,
    /// Indexes written.
    pub(crate) commits: u32,
    /// Delete markers that listings passed.
    pub(crate) markers: u32,
    /// Requests that were addressed to a proxy, with its credentials.
    pub(crate) proxied: u32,
}

impl MockS3 {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { address: listener.local_addr().unwrap(), bucket: Arc::default() };
        let bucket = server.bucket.clone();
        let service = service_fn(move |request| serve(bucket.clone(), request));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let connection = TokioIo::new(stream);
                tokio::spawn(http1::Builder::new().serve_connection(connection, service.clone()));
            }
        });
        server
    }

    pub(crate) fn url(&self) -> String {
        format!("s3://backups?endpoint=http://{}&region=test", self.address)
    }

    pub(crate) fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap()
    }
}

async fn serve(
    bucket: Arc<Mutex<Bucket>>,
    request: Request<Incoming>,
) -> hyper::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let (status, body) = match bucket.lock().unwrap().respond(&head, body) {
        Ok(body) => (200, body),
        Err((status, code)) => (status, format!("<Error><Code>{code}</Code></Error>").into()),
    };
    let response = Response::builder().status(status).header("etag", "\"1\"");
    let mut response = response.header("last-modified", MODIFIED);
    if head.method == Method::POST {
        response = response.header("content-type", "multipart/mixed; boundary=b");
    }
    Ok(response.header("content-length", body.len()).body(body.into()).unwrap())
}

type Reply = Result<Bytes, (u16, &'static str)>;

impl Bucket {
    fn respond(&mut self, head: &Parts, body: Bytes) -> Reply {
        let is_proxied =
            head.uri.host().is_some() && head.headers.contains_key("proxy-authorization");
        self.counts.proxied += u32::from(is_proxied);
        if self.throttled_until > Some(Instant::now()) {
            return Err((503, "SlowDown"));
        }
        let path = percent_decode_str(head.uri.path()).decode_utf8().unwrap();
        let name = path.trim_start_matches("/backups").trim_start_matches('/');
        match head.method {
            _ if self.is_missing => Err((404, "NoSuchBucket")),
            Method::GET if name.is_empty() => Ok(self.list(head.uri.query().unwrap())),
            Method::GET | Method::HEAD => {
                self.counts.reads += 1;
                self.objects.get(name).cloned().flatten().ok_or((404, "NoSuchKey"))
            }
            _ if self.is_read_only => Err((403, "AccessDenied")),
            Method::POST => Ok(self.delete_batch(str::from_utf8(&body).unwrap())),
            Method::PUT => self.put(name, head, body),
            _ => {
                self.objects.insert(name.to_owned(), None);
                Ok(Bytes::new())
            }
        }
    }

    /// Azure's form of a deletion.
    fn delete_batch(&mut self, body: &str) -> Bytes {
        let (name, _) = body.split_once("/backups/").unwrap().1.split_once(' ').unwrap();
        self.objects.insert(name.to_owned(), None);
        "--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 202 Accepted\r\nServer: mock\r\n\r\n\r\n--b--\r\n"
            .into()
    }

    fn put(&mut self, name: &str, head: &Parts, body: Bytes) -> Reply {
        self.counts.puts += 1;
        if self.needs_checksum && !head.headers.contains_key("x-amz-checksum-sha256") {
            return Err((400, "InvalidRequest"));
        }
        let is_conditional = head.headers.contains_key("if-none-match") && !self.ignores_conditions;
        let is_conditional =
            is_conditional || head.headers.contains_key("x-goog-if-generation-match");
        if is_conditional && self.objects.get(name).is_some_and(Option::is_some) {
            return Err((412, "PreconditionFailed"));
        }
        self.objects.insert(name.to_owned(), Some(body));
        self.counts.commits += u32::from(name.starts_with("index/"));
        match is_conditional && self.fails_after_writing {
            true => Err((500, "InternalError")),
            false => Ok(Bytes::new()),
        }
    }

    fn list(&mut self, query: &str) -> Bytes {
        self.counts.lists += 1;
        let query: HashMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
        let [prefix, after] = ["prefix", "start-after"].map(|it| query.get(it).map_or("", |it| it));
        let (mut contents, is_azure) = (String::new(), query.contains_key("restype"));
        let listed = self.objects.iter().filter(|(name, _)| {
            name.as_str() > after && name.strip_prefix(prefix).is_some_and(|it| !it.contains('/'))
        });
        for (name, object) in listed.take(self.listed_max.unwrap_or(usize::MAX)) {
            self.counts.markers += u32::from(object.is_none());
            let Some(size) = object.as_ref().map(Bytes::len) else { continue };
            contents += &match is_azure {
                true => format!(
                    "<Blob><Name>{name}</Name><Properties><Content-Length>{size}</Content-Length>\
                     <Last-Modified>{MODIFIED}</Last-Modified><Content-Type/></Properties></Blob>"
                ),
                false => format!(
                    "<Contents><Key>{name}</Key><Size>{size}</Size>\
                     <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                ),
            };
        }
        Bytes::from(match is_azure {
            true => format!("<EnumerationResults><Blobs>{contents}</Blobs></EnumerationResults>"),
            false => format!("<ListBucketResult>{contents}</ListBucketResult>"),
        })
    }
}
