//! Pages get their fingerprinted assets while two versions share the traffic.

use super::*;

/// A build that only has `asset`.
async fn build(asset: &'static str) -> SocketAddr {
    task(move |mut stream| async move {
        while let head = read_until(&mut stream, "\r\n\r\n").await
            && !head.is_empty()
        {
            let status = if head.contains(asset) { "200 OK" } else { "404 Not Found" };
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    })
    .await
}

async fn engine(new_weight: u16) -> Engine {
    let engine = Engine::start("http", &patient_limits());
    let tasks = [(1, build("/app.1a1a.js").await), (2, build("/app.9f3c.js").await)];
    engine.route_to(&tasks, &[(1, 1000 - new_weight), (2, new_weight)]);
    engine
}

/// How many of ten requests succeed.
async fn found(engine: &Engine, path: &str) -> usize {
    let mut count = 0;
    for _ in 0..10 {
        let response = engine.ask(GET.replacen('/', path, 1)).await;
        count += usize::from(response.starts_with("HTTP/1.1 200"));
    }
    count
}

async fn client_errors(engine: &Engine) -> [u64; 2] {
    [engine.counts(1).await, engine.counts(2).await].map(|one| one.of(RequestOutcome::ClientError))
}

#[tokio::test]
async fn an_asset_comes_from_the_version_that_has_it_and_counts_against_neither() {
    let engine = engine(500).await;
    assert_eq!(
        (found(&engine, "/app.1a1a.js").await, found(&engine, "/app.9f3c.js").await),
        (10, 10)
    );
    assert_eq!(client_errors(&engine).await, [0, 0]);
    assert_eq!(found(&engine, "/gone.77aa.js").await, 0);
    assert_eq!(client_errors(&engine).await, [5, 5]);
    assert_eq!(found(&engine, "/app.9f3c.js/page").await, 5, "other paths aren't retried");
}

#[tokio::test]
async fn blue_on_standby_serves_its_assets_but_a_preview_stays_hidden() {
    assert_eq!(found(&engine(1000).await, "/app.1a1a.js").await, 10);
    assert_eq!(found(&engine(0).await, "/app.9f3c.js").await, 0);
}
