//! Registry credentials, from the cluster or from a Docker `config.json`.

use super::DockerOptions;
use super::client::{Client, REGISTRY_TIMEOUT, timeout};
use crate::runtime::{Login, RuntimeError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use std::collections::HashMap;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use warren_core::objects::registry::{DOCKER_HUB, registry_of};

/// The key under which `docker login` stores the credentials for Docker Hub.
const HUB_KEY: &str = "https://index.docker.io/v1/";

/// The credentials for the registry of `image`, if there are any.
pub(super) async fn credentials(
    image: &str,
    options: &DockerOptions,
) -> Result<Option<DockerCredentials>, RuntimeError> {
    let registry = registry_of(image);
    if let Some(login) = &options.login
        && login.host.eq_ignore_ascii_case(registry)
    {
        return Ok(Some(to_credentials(login)));
    }

    let Some(file) = &options.registry_config else { return Ok(None) };
    let refuse = |why: String| RuntimeError::Refused {
        what: format!("registry credentials in {}", file.display()),
        why: format!("{why}; repair the file, or log in again with docker login {registry}"),
    };
    let text = match tokio::fs::read(file).await {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(refuse(error.to_string())),
    };
    let config: ConfigFile =
        serde_json::from_slice(&text).map_err(|error| refuse(error.to_string()))?;

    let key = if registry == DOCKER_HUB { HUB_KEY } else { registry };
    config.auths.get(key).map(|entry| entry.read(registry).map_err(refuse)).transpose()
}

/// Has the engine try a login, as `docker login` does. bollard lacks this call.
pub(super) async fn check(
    client: &Client,
    endpoint: &str,
    login: &Login,
) -> Result<(), RuntimeError> {
    let body = serde_json::to_string(&to_credentials(login)).unwrap_or_default();
    let call = async {
        match endpoint.split_once("://").unwrap_or(("tcp", endpoint)) {
            ("unix", path) => post_auth(UnixStream::connect(path).await?, body).await,
            (_, address) => post_auth(TcpStream::connect(address).await?, body).await,
        }
    };

    let Login { host, username, .. } = login;
    let response = tokio::time::timeout(REGISTRY_TIMEOUT, call).await;
    let response =
        response.map_err(|_| timeout(&format!("logging in to {host}"), REGISTRY_TIMEOUT))?;
    let (status, why) = response.map_err(|error| client.unavailable(error.to_string()))?;
    if status.is_success() {
        return Ok(());
    }

    // Depending on its version and the registry, the engine reports a rejection as 401 or as 500.
    let is_rejected = status == 401 || why.to_ascii_lowercase().contains("unauthorized");
    if is_rejected {
        return Err(RuntimeError::LoginRejected {
            what: host.clone(),
            why: format!("rejected the login of {username}: check the username and the password"),
        });
    }
    Err(RuntimeError::Unavailable { runtime: format!("the registry {host}"), why })
}

/// Sends `POST /auth`. Returns the status and the engine's message.
async fn post_auth(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    body: String,
) -> Result<(StatusCode, String), Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::post("/auth").header("host", "docker");
    let request = request.header("content-type", "application/json").body(body)?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, 64 * 1024).collect().await?.to_bytes();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        Ok((head.status, body["message"].as_str().unwrap_or_default().to_owned()))
    };
    // The connection ends when the sender is dropped.
    tokio::join!(exchange, connection).0
}

fn to_credentials(login: &Login) -> DockerCredentials {
    let address = if login.host == DOCKER_HUB { HUB_KEY } else { &login.host };
    DockerCredentials {
        username: Some(login.username.clone()),
        password: Some(login.password.to_string()),
        serveraddress: Some(address.to_owned()),
        ..Default::default()
    }
}

#[derive(Deserialize)]
struct ConfigFile {
    #[serde(default)]
    auths: HashMap<String, Entry>,
}

#[derive(Deserialize)]
struct Entry {
    /// `user:password` in base64.
    auth: Option<String>,
    identitytoken: Option<String>,
}

impl Entry {
    fn read(&self, registry: &str) -> Result<DockerCredentials, String> {
        let mut credentials = DockerCredentials {
            serveraddress: Some(registry.to_owned()),
            identitytoken: self.identitytoken.clone().filter(|token| !token.is_empty()),
            ..Default::default()
        };
        if let Some(auth) = self.auth.as_deref().filter(|auth| !auth.is_empty()) {
            let bytes =
                STANDARD.decode(auth).map_err(|_| format!("{registry}: auth is not base64"))?;
            let text = String::from_utf8(bytes).map_err(|_| format!("{registry}: not UTF-8"))?;
            let (username, password) =
                text.split_once(':').ok_or_else(|| format!("{registry}: no user:password"))?;
            credentials.username = Some(username.to_owned());
            credentials.password = Some(password.to_owned());
        }
        Ok(credentials)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn credentials_are_found_by_registry_and_malformed_ones_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config.json");
        let read = |image: &'static str| {
            let scope =
                crate::runtime::Scope { cluster: "c".into(), node: warren_core::id::NodeId(1) };
            let options =
                DockerOptions { registry_config: Some(file.clone()), ..DockerOptions::new(scope) };
            async move { credentials(image, &options).await }
        };
        assert_eq!(read("r.example/web").await, Ok(None), "no file");
        let auths = r#"{"auths": {"r.example": {"auth": "bWU6c2VjOnJldA=="},
            "https://index.docker.io/v1/": {"auth": "aHViOng="}, "bad.example": {"auth": "%"}}}"#;
        std::fs::write(&file, auths).unwrap();
        let found = read("r.example/web:v1").await.unwrap().unwrap();
        assert_eq!(found.username.as_deref(), Some("me"));
        assert_eq!(found.password.as_deref(), Some("sec:ret"));
        assert_eq!(read("web").await.unwrap().unwrap().username.as_deref(), Some("hub"));
        assert_eq!(read("other.example/web").await, Ok(None));
        assert!(read("bad.example/web").await.unwrap_err().to_string().contains("bad.example"));
        std::fs::write(&file, "{").unwrap();
        assert!(matches!(read("web").await, Err(RuntimeError::Refused { .. })));
    }
}
