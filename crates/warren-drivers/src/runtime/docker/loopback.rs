//! Pulls a pushed image from a registry on loopback that only exists for this pull (ADR-035).
//!
//! Unlike `docker load`, a pull skips the layers that the engine has, with either image store.
//! Layers are served uncompressed, so their digests are the diff IDs, whichever manager's file they
//! come from.

use crate::runtime::docker::client::Client;
use crate::runtime::docker::image;
use crate::runtime::{BlobSource, BlobStream, PullProgress, RuntimeError, Scope};
use bollard::auth::DockerCredentials;
use bytes::Bytes;
use flate2::write::GzDecoder;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, WWW_AUTHENTICATE};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use warren_core::spec::{Image, PinnedImage};

/// An engine pulls three layers at once. Anything beyond this is another process on the machine.
const CONNECTIONS_MAX: usize = 32;

type Body = StreamBody<stream::BoxStream<'static, Result<Frame<Bytes>, String>>>;

struct Registry {
    source: Arc<dyn BlobSource>,
    manifest: Bytes,
    /// The expected `Authorization` header. Other users of the machine can reach the port too.
    authorization: String,
}

pub(super) async fn pull(
    client: &Client,
    scope: &Scope,
    source: Arc<dyn BlobSource>,
    image: &PinnedImage,
    name: &Image,
    progress: &watch::Sender<PullProgress>,
) -> Result<(), RuntimeError> {
    if image::locate(client, scope, image, name).await?.is_some() {
        return Ok(());
    }

    let unavailable =
        |why: String| RuntimeError::Unavailable { runtime: format!("the image {name}"), why };
    // The empty digest selects the manifest.
    let manifest: Vec<_> = gunzip(source.open("")).try_collect().await.map_err(unavailable)?;

    let mut token = [0; 16];
    getrandom::fill(&mut token).map_err(|error| unavailable(error.to_string()))?;
    let token = hex::encode(token);

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.map_err(|error| unavailable(error.to_string()))?;
    let address = listener.local_addr().map_err(|error| unavailable(error.to_string()))?;
    let reference = format!("{address}/pushed:{}", image.0.trim_start_matches("sha256:"));
    let registry = Registry {
        source,
        manifest: manifest.concat().into(),
        authorization: format!("Bearer {token}"),
    };

    let login = DockerCredentials { registrytoken: Some(token), ..Default::default() };
    tokio::select! {
        // Report every error as transient: the engine can't tell that a manager failed, and the
        // next attempt may reach another one.
        pulled = image::fetch(client, scope, &reference, Some(login), progress) => {
            pulled.map_err(|error| unavailable(error.to_string()))?;
        }
        () = serve(listener, Arc::new(registry)) => {}
    }
    image::rename(client, scope, &reference, image).await
}

async fn serve(listener: TcpListener, registry: Arc<Registry>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let registry = Arc::clone(&registry);
        let service = hyper::service::service_fn(move |request| {
            std::future::ready(registry.respond(&request))
        });
        // The engine tries TLS first, and only falls back after the 400 with which hyper answers
        // that.
        let server = hyper::server::conn::http1::Builder::new();
        if connections.len() < CONNECTIONS_MAX {
            connections.spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    }
}

impl Registry {
    fn respond(&self, request: &Request<Incoming>) -> hyper::http::Result<Response<Body>> {
        let response = Response::builder();
        let empty = || StreamBody::new(stream::empty().boxed());
        if request.headers().get(AUTHORIZATION).is_none_or(|header| *header != *self.authorization)
        {
            let challenge = r#"Bearer realm="http://127.0.0.1:1/",service="warren""#;
            return response
                .status(StatusCode::UNAUTHORIZED)
                .header(WWW_AUTHENTICATE, challenge)
                .body(empty());
        }

        let path = request.uri().path();
        let manifest: Value = serde_json::from_slice(&self.manifest).unwrap_or_default();
        let mut blobs =
            manifest["layers"].as_array().into_iter().flatten().chain([&manifest["config"]]);
        let blob_digest = path.strip_prefix("/v2/pushed/blobs/").unwrap_or_default();

        let (response, content) =
            if let Some(blob) = blobs.find(|blob| blob["digest"] == blob_digest) {
                let response = response.header(CONTENT_LENGTH, blob["size"].to_string());
                (response, gunzip(self.source.open(blob_digest)).boxed())
            } else if path.starts_with("/v2/pushed/manifests/") {
                let digest = format!("sha256:{}", hex::encode(Sha256::digest(&self.manifest)));
                let response = response
                    .header(CONTENT_TYPE, manifest["mediaType"].as_str().unwrap_or_default())
                    .header(CONTENT_LENGTH, self.manifest.len())
                    .header("docker-content-digest", digest);
                (response, stream::iter([Ok(self.manifest.clone())]).boxed())
            } else {
                let status = if path == "/v2/" { StatusCode::OK } else { StatusCode::NOT_FOUND };
                return response.status(status).body(empty());
            };

        if request.method() == Method::HEAD {
            return response.body(empty());
        }
        response.body(StreamBody::new(content.map_ok(Frame::data).boxed()))
    }
}

fn gunzip(chunks: BlobStream) -> impl Stream<Item = Result<Bytes, String>> {
    let mut decoder = GzDecoder::new(Vec::new());
    chunks.map(move |chunk| {
        let written = decoder.write_all(&chunk?).and_then(|()| decoder.flush());
        written.map_err(|error| error.to_string())?;
        Ok(std::mem::take(decoder.get_mut()).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    struct Nothing;

    impl BlobSource for Nothing {
        fn open(&self, _: &str) -> BlobStream {
            stream::empty().boxed()
        }
    }

    #[tokio::test]
    async fn only_the_token_opens_it_and_a_tls_handshake_gets_a_400() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (source, authorization) = (Arc::new(Nothing), "Bearer right".to_owned());
        let registry = Arc::new(Registry { source, manifest: "{}".into(), authorization });
        let get = |token| {
            format!("GET /v2/pushed/manifests/x HTTP/1.1\r\nauthorization: {token}\r\n\r\n")
        };
        let client = async {
            let hello = "\x16\x03\x01\x02\x00\x01".to_owned();
            for (request, status) in
                [(get("Bearer right"), "200"), (get("Bearer wrong"), "401"), (hello, "400")]
            {
                let (mut stream, mut head) =
                    (tokio::net::TcpStream::connect(address).await.unwrap(), [0; 12]);
                stream.write_all(request.as_bytes()).await.unwrap();
                stream.read_exact(&mut head).await.unwrap();
                assert_eq!(head, *format!("HTTP/1.1 {status}").as_bytes());
            }
        };
        tokio::select! {
            () = client => {}
            () = serve(listener, registry) => panic!("the server has stopped"),
        }
    }
}
