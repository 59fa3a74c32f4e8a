//! What Debian's registry can't show: the referrers API, token servers, redirects and hostile
//! responses. cosign's own signatures are tested in `apps::policy`.

use super::*;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

const DIGEST: &str = "sha256:aa";

fn descriptor(body: &str, kind: &str) -> Value {
    json!({ "digest": format!("sha256:{}", hex::encode(Sha256::digest(body))), "mediaType": kind })
}

/// A public key, and a bundle in which it signs [`DIGEST`].
fn signed_bundle() -> (String, String) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let random = SystemRandom::new();
    let pair =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &key.serialize_der(), &random);
    let payload =
        json!({ "predicateType": SIGNATURE_PREDICATE, "subject": [{ "digest": { "sha256": "aa" } }] })
            .to_string();
    let message = format!("DSSEv1 28 application/vnd.in-toto+json {} {payload}", payload.len());
    let signature = STANDARD.encode(pair.unwrap().sign(&random, message.as_bytes()).unwrap());
    let envelope =
        json!({ "payload": STANDARD.encode(payload), "signatures": [{ "sig": signature }] });
    (key.public_key_pem(), json!({ "dsseEnvelope": envelope }).to_string())
}

/// Verifies against a registry that responds with a status line, headers and a body, given a
/// request's head.
async fn against(
    key: String,
    respond: impl Fn(&str, &str) -> (String, String),
) -> Result<String, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let serve = async {
        loop {
            let (mut stream, mut head) =
                (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let (status, body) = respond(&host, &head);
            let response =
                format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            let _ = stream.write_all(response.as_bytes()).await;
        }
    };
    let (rule, name) = (
        PolicyRule { keys: vec![key], plain_http: true, ..PolicyRule::default() },
        format!("{host}/web"),
    );
    tokio::select! {
        (result, _) = verify((&name, DIGEST), &rule, Some(("ann", "pw")), WallTime(0)) => result,
        never = serve => never,
    }
}

#[tokio::test]
async fn bundles_are_found_through_the_referrers_api_a_token_server_and_a_redirect() {
    let (key, bundle) = signed_bundle();
    let manifest = json!({ "layers": [descriptor(&bundle, BUNDLE_MEDIA_TYPE)] }).to_string();
    let index =
        json!({ "manifests": [descriptor("gone", ""), descriptor(&manifest, "")] }).to_string();
    for (blob, passes) in [(bundle.clone(), true), (format!("{bundle} "), false)] {
        let result = against(key.clone(), |host, head| {
            let (path, ok) = (head.split(' ').nth(1).unwrap(), |body: &str| ("200 OK".to_owned(), body.to_owned()));
            match path {
                "/token?service=s&scope=repository%3Aweb%3Apull" if head.contains("Basic YW5uOnB3") => ok(r#"{"token":"t"}"#),
                _ if !head.contains("Bearer t") => {
                    (format!("401 No\r\nwww-authenticate: Bearer realm=\"http://{host}/token\",service=\"s\""), String::new())
                }
                "/v2/web/referrers/sha256:aa" => ok(&index),
                "/storage" => ok(&blob),
                _ if path.starts_with("/v2/web/manifests/sha256:") => ok(&manifest),
                _ if path.starts_with("/v2/web/blobs/") => ("307 Moved\r\nlocation: /storage".to_owned(), String::new()),
                _ => ("404 No".to_owned(), String::new()),
            }
        })
        .await;
        assert_eq!(result.is_ok(), passes, "{result:?}");
    }
}

#[tokio::test]
async fn hostile_registries_are_bounded_and_never_pass() {
    let many = json!({ "manifests": vec![descriptor("", ""); 1000] }).to_string();
    for (status, body, why) in [
        ("200 OK", " ".repeat(17 << 20), "larger ones"),
        ("200 OK", many, "more than 64 referrers"),
        ("302 Found\r\nlocation: /again", String::new(), "302"),
        ("302 Found\r\nlocation: http://169.254.169.254/", String::new(), "may not send"),
        ("500 Oops", String::new(), "500"),
    ] {
        let result = against(signed_bundle().0, |_, _| (status.to_owned(), body.clone())).await;
        assert!(
            matches!(&result, Err(Failure::CannotCheck(said)) if said.contains(why)),
            "{result:?}"
        );
    }
}
