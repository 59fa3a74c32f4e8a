//! The PKI from the outside: who is accepted, who is rejected, and with what error.

use super::*;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

struct Site {
    authority: Authority,
    pem: String,
}

impl Site {
    fn new() -> Self {
        let authority = Authority::generate("00c0ffee00c0ffee", SystemTime::now()).unwrap();
        let pem = to_pem(authority.certificate());
        Self { authority, pem }
    }

    fn node(&self, node: &str, manager: bool, made: SystemTime) -> Credentials {
        let key = NodeKey::generate().unwrap();
        let request = CertificateRequest::parse(&key.request().unwrap()).unwrap();
        let subject = Subject { node: node.to_owned(), manager };
        let certificate =
            self.authority.sign(&request, &subject, made, CERTIFICATE_LIFETIME).unwrap();
        key.credentials(self.pem.clone(), certificate)
    }

    fn hash(&self) -> [u8; 32] {
        use sha2::Digest;
        sha2::Sha256::digest(self.authority.certificate()).into()
    }

    /// Starts a manager that accepts one connection, and returns its address.
    async fn serve(&self, credentials: &Credentials) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let clients = ClientAuth { ca: &self.pem, is_node: Arc::new(|_| false) };
        let acceptor =
            acceptor(ServerCertificate::new(credentials).unwrap(), Some(clients)).unwrap();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.read(&mut [0; 1]).await;
                let _ = stream.shutdown().await;
            }
        });
        address
    }
}

#[test]
fn a_certificate_names_its_node_and_only_managers_are_managers() {
    let site = Site::new();
    let now = SystemTime::now();
    for manager in [false, true] {
        let shown = site.node("n3", manager, now);
        let der = shown.certificate_der().unwrap();
        let peer = peer_of(&der).unwrap();
        assert_eq!((peer.node.as_str(), peer.manager), ("n3", manager));
        assert_eq!(peer.key, NodeKey::from_pem(&shown.key).unwrap().fingerprint());
        let validity = validity_of(&der).unwrap();
        assert!(validity.from <= now && validity.to > now + Duration::from_secs(89 * 24 * 3_600));
        let second = Duration::from_secs(1);
        let half = now + CERTIFICATE_LIFETIME / 2;
        let renewal = validity.renewal(0);
        assert!(renewal > half - 2 * second && renewal < half + second, "from when it was made");
        assert!(validity.renewal(255) < validity.to);
        let day = Duration::from_secs(86_400);
        assert_eq!(
            validity.until_renewal(0, validity.from - day),
            Duration::ZERO,
            "a clock was ahead"
        );
        assert!(validity.until_renewal(0, validity.from) > Duration::ZERO);
    }
    let (other, shown) = (Site::new(), site.node("n3", false, now).certificate_der().unwrap());
    assert!(is_signed_by(&shown, site.authority.certificate()));
    assert!(!is_signed_by(&shown, other.authority.certificate()));
    assert!(peer_of(site.authority.certificate()).is_err(), "the CA is not a node");
    assert!(peer_of(b"rubbish").is_err());
}

#[test]
fn tampered_csr_never_yields_another_key() {
    let key = NodeKey::generate().unwrap();
    let request = key.request().unwrap();
    assert_eq!(CertificateRequest::parse(&request).unwrap().fingerprint(), key.fingerprint());
    for at in 0..request.len() {
        let mut changed = request.clone();
        changed[at] ^= 1;
        if let Ok(parsed) = CertificateRequest::parse(&changed) {
            assert_eq!(parsed.fingerprint(), key.fingerprint(), "another key at byte {at}");
        }
    }
    assert!(CertificateRequest::parse(&vec![0x30; 5_000]).is_err());
    assert!(CertificateRequest::parse(&[]).is_err());
}

#[test]
fn ca_loads_only_with_its_own_key() {
    let (one, two) = (Site::new(), Site::new());
    let again = Authority::open(one.authority.certificate(), one.authority.key()).unwrap();
    assert_eq!(again.certificate(), one.authority.certificate());
    let error = Authority::open(one.authority.certificate(), two.authority.key()).unwrap_err();
    assert!(error.to_string().contains("not that of the certificate"), "{error}");
}

#[test]
fn sealed_data_opens_with_its_key_and_purpose_only() {
    let (key, other) = (SealKey::generate().unwrap(), SealKey::generate().unwrap());
    let sealed = key.seal("authority", b"a secret").unwrap();
    assert_eq!(key.open("authority", &sealed).unwrap().as_slice(), b"a secret");
    assert!(!sealed.windows(8).any(|window| window == b"a secret"));
    assert_ne!(sealed, key.seal("authority", b"a secret").unwrap(), "a nonce is never used twice");
    assert!(other.open("authority", &sealed).is_err());
    assert!(key.open("secrets", &sealed).is_err());
    for at in 0..sealed.len() {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        assert!(key.open("authority", &changed).is_err(), "changed at {at}");
        assert!(key.open("authority", &sealed[..at]).is_err(), "cut at {at}");
    }
    assert_eq!(SealKey::parse(&key.to_text()).unwrap().to_text(), key.to_text());
    assert!(!format!("{key:?}").contains(&**key.to_text()));
}

#[test]
fn old_seal_key_decrypts_until_it_is_dropped() {
    let keys = SealKeys::new(SealKey::generate().unwrap());
    let old = keys.seal("secret", b"canary").unwrap();
    keys.add(SealKey::generate().unwrap());
    let new = keys.seal("secret", b"canary").unwrap();
    let again = SealKeys::parse(&keys.to_text()).unwrap();
    for sealed in [&old, &new] {
        assert_eq!(again.open("secret", sealed).unwrap().as_slice(), b"canary");
    }
    assert!(keys.has(&old[..8]) && keys.forget_old() && !keys.forget_old());
    assert!(keys.open("secret", &old).is_err() && keys.open("secret", &new).is_ok());
    assert!(SealKeys::parse("").is_none() && SealKeys::parse("rubbish").is_none());
}

#[test]
fn tokens_round_trip_and_secrets_are_not_logged() {
    let token = JoinToken { authority: [7; 32], secret: TokenSecret::generate().unwrap() };
    let text = token.to_string();
    assert_eq!(text.parse(), Ok(token.clone()));
    assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
    for wrong in ["", "WRN-2-aa-bb", "hello", "SWMTKN-1-aa"] {
        let refused = wrong.parse::<JoinToken>();
        assert!(matches!(refused, Err(TokenError::Prefix { .. })), "{wrong}");
    }
    for cut in 7..text.len() {
        let refused = text[..cut].parse::<JoinToken>();
        assert!(matches!(refused, Err(TokenError::Parts { .. })), "cut at {cut}");
    }
    assert!(text.parse::<AccessToken>().is_err(), "one kind is not the other");
    let secret = token.secret.to_text();
    assert!(!format!("{token:?}").contains(&**secret), "a secret is not logged");
}

#[test]
fn renewals_are_jittered_over_the_second_half_of_the_lifetime() {
    let made = SystemTime::now();
    let life = Duration::from_secs(1_000);
    let validity = Validity { from: made - certificate::CLOCK_SKEW, to: made + life };
    let renewed_after = |spread| validity.renewal(spread).duration_since(made).unwrap();
    assert_eq!(renewed_after(0), Duration::from_secs(500));
    assert_eq!(renewed_after(255), Duration::from_secs(800));
    assert!(renewed_after(128) > Duration::from_secs(640));
}

#[tokio::test(start_paused = true)]
async fn a_joiner_trusts_the_cluster_of_its_token_and_nobody_else() {
    tokio::spawn(pace_clock());
    install_provider();
    let (site, other) = (Site::new(), Site::new());
    let manager = site.node("n1", true, SystemTime::now());
    let address = site.serve(&manager).await;
    assert_eq!(pin_authority(&address, site.hash()).await.unwrap(), site.pem);

    let address = site.serve(&manager).await;
    let error = pin_authority(&address, other.hash()).await.unwrap_err().to_string();
    assert!(error.contains("its CA is not the one that the token names"), "{error}");

    let worker = site.node("n2", false, SystemTime::now());
    let address = site.serve(&worker).await;
    let error = pin_authority(&address, site.hash()).await.unwrap_err().to_string();
    assert!(error.contains("not that of a manager"), "{error}");

    // The CA's certificate alone proves nothing, since it's public.
    let mut posing = other.node("n1", true, SystemTime::now());
    posing.authority.clone_from(&site.pem);
    let address = site.serve(&posing).await;
    assert!(pin_authority(&address, site.hash()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn clock_skew_and_foreign_ports_have_clear_errors() {
    tokio::spawn(pace_clock());
    install_provider();
    let site = Site::new();
    let later = SystemTime::now() + Duration::from_secs(3 * 3_600);
    let address = site.serve(&site.node("n1", true, later)).await;
    let error = pin_authority(&address, site.hash()).await.unwrap_err().to_string();
    assert!(error.contains("compare the clocks"), "{error}");

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        let _ = stream.read(&mut [0; 1024]).await;
    });
    let error = pin_authority(&address, site.hash()).await.unwrap_err().to_string();
    assert!(error.contains("not a port of Warren"), "{error}");

    let (closed, _reserved) = closed_port();
    let error = pin_authority(&closed, site.hash()).await.unwrap_err().to_string();
    assert!(error.contains("cannot be reached"), "{error}");
}

/// Keeps a paused clock from running ahead of real time. The kernel may deliver a TCP segment a
/// little later, and the clock would meanwhile jump to the next timeout. A stall of any length
/// still counts as only one step.
#[expect(clippy::disallowed_methods, reason = "a paused clock waits for blocking tasks")]
async fn pace_clock() {
    const STEP: Duration = Duration::from_millis(5);
    loop {
        tokio::task::spawn_blocking(|| std::thread::sleep(STEP)).await.unwrap();
        tokio::time::sleep(STEP).await;
    }
}

/// An address that refuses connections, and the socket that keeps other processes from getting its
/// port.
fn closed_port() -> (String, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    (socket.local_addr().unwrap().to_string(), socket)
}

fn key_of(shown: &Credentials) -> Fingerprint {
    NodeKey::from_pem(&shown.key).unwrap().fingerprint()
}

#[tokio::test(start_paused = true)]
async fn liveness_check_requires_the_nodes_own_key() {
    tokio::spawn(pace_clock());
    install_provider();
    let (site, other) = (Site::new(), Site::new());
    let now = SystemTime::now();
    let (own, worker) = (site.node("n1", false, now), site.node("n3", false, now));
    check_alive(&site.serve(&worker).await, key_of(&worker), &own).await.unwrap();
    // Whoever holds the CA key can forge a certificate for any name, but doesn't have the node's
    // key.
    let posing = site.node("n3", true, now);
    assert!(check_alive(&site.serve(&posing).await, key_of(&worker), &own).await.is_err());
    // Conversely, the key is accepted whoever signed its certificate, and even if that has expired.
    let long_ago = now - 2 * CERTIFICATE_LIFETIME;
    let expired = other.node("n4", false, long_ago);
    check_alive(&other.serve(&expired).await, key_of(&expired), &own).await.unwrap();

    // The kernel accepts connections even for a hung process.
    let still = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = still.local_addr().unwrap().to_string();
    let error = check_alive(&address, key_of(&own), &own).await.unwrap_err().to_string();
    assert!(error.contains("no response within"), "{error}");

    let (address, _reserved) = closed_port();
    let error = check_alive(&address, key_of(&own), &own).await.unwrap_err().to_string();
    assert!(error.contains(&address), "{error}");
}
