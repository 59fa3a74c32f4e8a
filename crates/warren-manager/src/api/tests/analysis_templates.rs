//! Analysis templates: metrics that services share, and what one measurement finds.

use super::*;
use v1::analysis_templates_client::AnalysisTemplatesClient;
use warren_core::observed::TaskObserved;
use warren_outbound::hook::fake::ScriptedResponse;
use warren_outbound::metric_server::fake::vector;
use warren_wire::v1::MetricVerdict;

/// The services of these tests list no ports.
const SCRAPE: &str = "scrape=9100/metrics";

fn metric(name: &str, source: &str, query: &str) -> v1::MetricCheck {
    v1::MetricCheck {
        name: name.to_owned(),
        source: source.to_owned(),
        query: query.to_owned(),
        critical: Some(v1::Thresholds { max: "5".to_owned(), ..Default::default() }),
        ..Default::default()
    }
}

fn template(metrics: Vec<v1::MetricCheck>) -> v1::AnalysisTemplate {
    v1::AnalysisTemplate { name: "jobs".to_owned(), metrics, ..Default::default() }
}

fn apply(query: &str) -> v1::ApplyAnalysisTemplateRequest {
    let template = Some(template(vec![metric("waiting", SCRAPE, query)]));
    v1::ApplyAnalysisTemplateRequest { template }
}

#[tokio::test]
async fn template_lists_its_services_and_cannot_be_deleted_while_in_use() {
    let cluster = Cluster::start().await;
    cluster.node("a").await;
    let mut templates = AnalysisTemplatesClient::new(cluster.channel.clone());
    let wrong = refusal(templates.apply_analysis_template(apply("sum(")).await);
    assert_eq!(wrong.field.as_deref(), Some("template.metrics[0].query"));
    templates.apply_analysis_template(apply("sum(jobs_waiting)")).await.unwrap();

    let mut web = spec("web", "web:v1");
    let used = v1::TemplateUse { name: "jobs".to_owned(), ..Default::default() };
    let metrics = Some(v1::MetricSettings { templates: vec![used], ..Default::default() });
    web.analysis = metrics;
    let request =
        v1::CreateServiceRequest { spec: Some(web), skip_resolve: true, accept: Vec::new() };
    cluster.services().create_service(request).await.unwrap();

    let listed = templates.list_analysis_templates(v1::ListAnalysisTemplatesRequest {}).await;
    let listed = listed.unwrap().into_inner().templates;
    assert_eq!((listed.len(), &listed[0].services[..]), (1, &["web".to_owned()][..]));
    let named = |name: &str| v1::DeleteAnalysisTemplateRequest { name: name.to_owned() };
    let used = refusal(templates.delete_analysis_template(named("jobs")).await);
    assert_eq!(used.code, Code::FailedPrecondition);
    assert!(used.message.contains("service web uses analysis template jobs"), "{used}");
    let missing = refusal(templates.delete_analysis_template(named("mails")).await);
    assert_eq!(missing.code, Code::NotFound);
    cluster.stop().await;
}

/// A service with a stable version, whose task is ready.
async fn running(cluster: &Cluster) {
    let node = cluster.node("a").await;
    let web = cluster.service("web").await;
    let task = cluster.task(&web, 1, node).await;
    cluster.accepted(&web).await;
    let mut observed = Observed::default();
    observed.tasks.insert(task, TaskObserved::running(Some(cluster.raft.now())));
    cluster.publish(observed, Report::default());
}

// req: A28
#[tokio::test]
async fn a_template_is_tested_with_the_stable_version_of_a_service() {
    let cluster = Cluster::start().await;
    running(&cluster).await;
    cluster.nodes.metrics.lock().unwrap().insert("jobs_waiting".to_owned(), 7.0);
    cluster.metric_servers.script.respond("/api/v1/query", [vector(&["2"])]);
    let metrics = vec![
        metric("waiting", SCRAPE, "sum(jobs_waiting)"),
        metric("missing", SCRAPE, "sum(jobs_wating)"),
        metric("nowhere", "scrape", "sum(jobs_waiting)"),
        metric("failed", "prometheus=http://metrics", "jobs_failed"),
        metric("restarts", "", ""),
    ];
    let request = v1::TestAnalysisTemplateRequest {
        template: Some(template(metrics)),
        service_id: "web".to_owned(),
        ..Default::default()
    };
    let mut templates = AnalysisTemplatesClient::new(cluster.channel.clone());
    let tested = templates.test_analysis_template(request).await.unwrap().into_inner().metrics;
    let results: Vec<_> = tested.iter().map(v1::TestedMetric::result).collect();
    assert_eq!(
        results,
        [
            MetricVerdict::Fail,
            MetricVerdict::Error,
            MetricVerdict::Error,
            MetricVerdict::Pass,
            MetricVerdict::Unspecified
        ]
    );
    assert_eq!(tested[0].text, "7.00, above 5");
    assert!(tested[1].text.contains("no metric jobs_wating"), "{}", tested[1].text);
    assert!(tested[2].text.contains("this service has no TCP port"), "{}", tested[2].text);
    cluster.stop().await;
}

#[tokio::test]
async fn update_with_a_broken_metric_is_rejected() {
    let cluster = Cluster::start().await;
    running(&cluster).await;
    cluster.nodes.metrics.lock().unwrap().insert("jobs_waiting".to_owned(), 7.0);
    let update = |check: v1::MetricCheck| {
        let metrics = Some(v1::MetricSettings {
            metrics: Some(v1::MetricChecks { items: vec![check] }),
            ..Default::default()
        });
        v1::UpdateServiceRequest {
            service_id: "web".to_owned(),
            spec: Some(v1::ServiceSpec { analysis: metrics, ..Default::default() }),
            ..Default::default()
        }
    };
    let mut services = cluster.services();
    let misspelt = metric("waiting", SCRAPE, "sum(jobs_wating)");
    let refused = refusal(services.update_service(update(misspelt.clone())).await);
    assert_eq!(refused.field.as_deref(), Some("spec.analysis"));
    assert!(refused.message.contains("no metric jobs_wating"), "{refused}");
    let server = metric("failed", "prometheus=http://metrics", "jobs_failed");
    cluster.metric_servers.script.respond("/api/v1/query", [ScriptedResponse::Close]);
    let refused = refusal(services.update_service(update(server.clone())).await);
    assert!(refused.message.starts_with("failed: "), "{refused}");
    let said =
        ScriptedResponse::Status(400, r#"{"errorType":"bad_data","error":"1:3: typo"}"#.to_owned());
    cluster.metric_servers.script.respond("/api/v1/query", [said]);
    let refused = refusal(services.update_service(update(server.clone())).await);
    assert!(refused.message.contains("1:3: typo"), "deployers see the details: {refused}");

    cluster
        .metric_servers
        .script
        .respond("/api/v1/query", [vector(&["2"]), ScriptedResponse::Close]);
    services.update_service(update(server.clone())).await.unwrap();
    // The service has this metric already, so the server may be down now.
    let other = v1::MetricCheck {
        critical: Some(v1::Thresholds { max: "9".into(), ..Default::default() }),
        ..server
    };
    services.update_service(update(other)).await.unwrap();
    let optional = v1::MetricCheck { on_error: "continue".to_owned(), ..misspelt };
    let accept = vec!["drops-gate".to_owned()];
    services.update_service(v1::UpdateServiceRequest { accept, ..update(optional) }).await.unwrap();
    cluster.stop().await;
}
