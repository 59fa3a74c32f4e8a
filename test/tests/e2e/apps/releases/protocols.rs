//! Servers that don't speak plain HTTP are released too, and their clients notice nothing of
//! Warren.

use super::Site;
use crate::apps::fleet_with;
use crate::node::SOON;
use anyhow::ensure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use warren_test::{testbed, tls};

/// Like every SMTP server, `mail` speaks first. `tls` has a port that usually speaks HTTP.
const COMPOSE: &str = r#"
name: site
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: secret, TAG: '${TAG}'}
    ports: ['8080:5432']
  mail:
    image: node:${TAG}
    command: [node, -e, "net.createServer((client) => client.end('220 ready')).listen(2525)"]
    init: true
    ports: ['2525:2525']
  tls:
    image: node:${TAG}
    command:
      - node
      - -e
      - |
        const pem = fs.readFileSync('/pem');
        tls.createServer({key: pem, cert: pem}, (client) => client.end('hello')).listen(3000);
    init: true
    configs: [pem]
    ports: ['3000:3000']
configs:
  pem: {file: ./pem}
"#;

/// PostgreSQL's `SSLRequest`, to which a server without a certificate replies `N`.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

async fn talk_to_each(site: &Site, certificate: &tls::Certificate) -> anyhow::Result<()> {
    let connect = |port| TcpStream::connect(site.fleet.node(0).published(port));

    let mut database = connect(8080).await?;
    database.write_all(&SSL_REQUEST).await?;
    ensure!(database.read_u8().await? == b'N');

    let mut greeting = String::new();
    connect(2525).await?.read_to_string(&mut greeting).await?;
    ensure!(greeting == "220 ready", "{greeting}");

    let client = tls::trusting(&certificate.chain)?;
    let mut secure = client.connect("site.example".try_into()?, connect(3000).await?).await?;
    ensure!(secure.read_u8().await? == b'h');
    Ok(())
}

#[tokio::test]
async fn postgres_smtp_and_tls_are_undisturbed() {
    let test = concat!(module_path!(), "::postgres_smtp_and_tls_are_undisturbed");
    let run = async {
        let site = Site::on(fleet_with(1, &["node:v1", "node:v2", "postgres:17"]).await?, COMPOSE)?;
        let certificate = tls::Certificate::create(&["site.example"], 2100)?;
        site.project.write("pem", &certificate.secret())?;

        for tag in ["v1", "v2"] {
            site.deploy(tag, "", 0, "listening on 3000; pages not checked").await?;
            timeout(SOON, talk_to_each(&site, &certificate)).await??;
        }

        // That's how PostgreSQL would log an HTTP request.
        let logs = site.project.expect(0, "warren app logs site").await?;
        ensure!(logs.contains("ready to accept") && !logs.contains("invalid length"), "{logs}");
        Ok(())
    };
    testbed::or_skip(test, Box::pin(run).await);
}
