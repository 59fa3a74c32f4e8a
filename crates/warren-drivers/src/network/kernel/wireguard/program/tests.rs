//! Tests for UAPI requests and response parsing.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

fn secret() -> WireGuardSecret {
    WireGuardSecret::from_random(Zeroizing::new([9; 32]))
}

fn parse_response(text: &str) -> Result<Settings, String> {
    let mut parser = ResponseParser::default();
    if parser.feed(text.as_bytes())? { Ok(parser.settings) } else { Err("no end".into()) }
}

#[test]
fn a_device_is_read_with_its_peers_and_without_its_secret() {
    let text = format!(
        "private_key={}\nlisten_port=7403\nfwmark=1\npublic_key={}\nendpoint=198.18.0.12:7403\n\
         allowed_ip=10.210.2.0/24\nallowed_ip=fd00::/64\nrx_bytes=7\npublic_key={}\nerrno=0\n\n",
        hex::encode(secret().bytes()),
        "02".repeat(32),
        "03".repeat(32)
    );
    let settings = parse_response(&text).unwrap();
    assert_eq!((settings.key, settings.port), (Some(secret().public()), 7403));
    let two = WireGuardPeer {
        endpoint: "198.18.0.12:7403".parse().ok(),
        subnets: BTreeSet::from(["10.210.2.0/24".parse().unwrap()]),
    };
    let peers = [(WireGuardKey([2; 32]), two), (WireGuardKey([3; 32]), WireGuardPeer::default())];
    assert_eq!(settings.peers, peers.into());
    assert!(!format!("{settings:?}").contains(&hex::encode(secret().bytes())[8..]), "{settings:?}");
}

#[test]
fn keyless_device_parses_and_errors_are_readable() {
    assert_eq!(parse_response("listen_port=0\nerrno=0\n\n"), Ok(Settings::default()));
    let refused = parse_response("errno=98\n\n").unwrap_err();
    assert!(refused.contains("in use"), "{refused}");
    for text in [
        "public_key=02\n\n",
        "endpoint=198.18.0.12:7403\n\n",
        "listen_port=x\n\n",
        "private_key=\u{fc}\n\n",
        "nonsense\n\n",
        "errno=x\n\n",
    ] {
        assert!(parse_response(text).is_err(), "{text:?}");
    }
    assert!(parse_response(&"a".repeat(LINE_BYTES_MAX + 1)).unwrap_err().contains("too long"));
}

#[test]
fn requests_match_the_protocol() {
    let secret = secret();
    let begin = request(&Setting::Initialize(&secret, 7403));
    let key = hex::encode(secret.bytes());
    let wanted =
        format!("set=1\nprivate_key={}\nlisten_port=7403\nreplace_peers=true\n\n", key.as_str());
    assert_eq!(*begin, wanted);
    let subnets = BTreeSet::from(["10.210.2.0/24".parse().unwrap()]);
    let peer = WireGuardPeer { endpoint: "198.18.0.12:7403".parse().ok(), subnets };
    let two = "02".repeat(32);
    assert_eq!(
        *request(&Setting::Peer(&WireGuardKey([2; 32]), &peer)),
        format!(
            "set=1\npublic_key={two}\nendpoint=198.18.0.12:7403\nreplace_allowed_ips=true\n\
             allowed_ip=10.210.2.0/24\n\n"
        )
    );
    let gone = request(&Setting::RemovePeer(&WireGuardKey([2; 32])));
    assert_eq!(*gone, format!("set=1\npublic_key={two}\nremove=true\n\n"));
    assert!(request(&Setting::Clear).contains(&format!("private_key={}\n", "0".repeat(64))));
}

#[tokio::test]
async fn missing_or_stale_socket_means_no_device() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("wrg-0123abcd.sock");
    assert_eq!(read(&socket).await, Ok(None));
    // A stale socket, left by a process that was killed.
    drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
    assert_eq!(read(&socket).await, Ok(None));
    let refused = set(&socket, &Setting::Clear).await.unwrap_err().to_string();
    assert!(refused.contains("no program listens there"), "{refused}");
}

#[tokio::test]
async fn endless_response_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("wrg-0123abcd.sock");
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let babbles = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let line = "rx_bytes=1\n".repeat(1000);
        while stream.write_all(line.as_bytes()).await.is_ok() {}
    };
    let (refused, ()) = tokio::join!(read(&socket), babbles);
    assert!(refused.unwrap_err().to_string().contains("has no end"));
}

proptest! {
    #[test]
    fn arbitrary_responses_do_not_panic(text in "[a-z_]{0,12}=?[0-9a-f:./\n=é]{0,80}\n\n") {
        let _ = parse_response(&text);
    }

    #[test]
    fn chunking_does_not_affect_parsing(at in 0_usize..200) {
        let text = format!("listen_port=7\npublic_key={}\nallowed_ip=10.0.0.0/8\nerrno=0\n\n", "0a".repeat(32));
        let (first, second) = text.split_at(at.min(text.len()));
        let mut parser = ResponseParser::default();
        let ended = parser.feed(first.as_bytes()).unwrap();
        if !ended {
            prop_assert!(parser.feed(second.as_bytes()).unwrap());
        }
        prop_assert_eq!(Ok(parser.settings), parse_response(&text));
    }
}
