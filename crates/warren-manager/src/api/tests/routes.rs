//! Route explanations.

use super::*;
use warren_core::objects::service::Actor;
use warren_core::observed::TaskObserved;
use warren_core::rollout;
use warren_core::spec::{RuleSource, ServiceSpec, Step, Strategy, TrafficRule};
use warren_core::units::Weight;

impl Cluster {
    async fn web(&self) -> v1::Service {
        let request = v1::GetServiceRequest { service_id: "web".to_owned() };
        self.services().get_service(request).await.unwrap().into_inner().service.unwrap()
    }

    /// A canary whose first step gets 10 % of the traffic and all requests of employees. Returns
    /// its task and the old one.
    async fn canary_for_employees(&self) -> [TaskId; 2] {
        let node = self.node("one").await;
        let by = Actor::named("ann");
        let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:v1".parse().unwrap());
        spec.routes = vec!["shop.example/cart,to=80".parse().unwrap()];
        spec.update.strategy = Strategy::Canary;
        let source = RuleSource::header("x-employee").unwrap();
        let match_rules = vec![TrafficRule { source, value: "true".parse().unwrap() }];
        let weight = Weight::from_per_mille(100).unwrap();
        spec.update.steps = vec![Step { match_rules, ..Step::weight(weight, Duration::ZERO) }];
        let create = Command::CreateService { spec: Box::new(spec.clone()), by: by.clone() };
        self.propose(create).await;
        let service = self.web().await;
        let old = self.task(&service, 1, node).await;
        self.accepted(&service).await;

        spec.template.image = "web:v2".parse().unwrap();
        let state = Arc::clone(&self.raft.state().borrow());
        let known = state.service(service.id.parse().unwrap()).unwrap();
        let update = Command::UpdateService {
            service: known.id,
            expect: known.generation,
            spec: Box::new(spec),
            by,
            cause: String::new(),
        };
        self.propose(update).await;
        self.moved(&service, Transition::Step(0)).await;
        let next = rollout::Phase::Shifting;
        self.moved(&service, Transition::Shift { weight, next }).await;
        [self.task(&self.web().await, 1, node).await, old]
    }
}

#[tokio::test]
async fn a_request_to_a_route_is_explained_without_sending_it() {
    let cluster = Cluster::start().await;
    let tasks = cluster.canary_for_employees().await;
    let explained = async |path: &str, employee: &str| {
        let asked = v1::ExplainRouteRequest {
            host: "shop.example".to_owned(),
            path: path.to_owned(),
            headers: BTreeMap::from([("x-employee".to_owned(), employee.to_owned())]),
            client: String::new(),
        };
        let response = cluster.services().explain_route(asked).await.map_err(ApiError::from)?;
        let response = response.into_inner();
        assert_eq!(
            (response.service.as_str(), response.route.as_str()),
            ("web", "shop.example/cart")
        );
        let shares = response.versions.iter().map(|one| (one.version, one.per_mille));
        Ok::<_, ApiError>((shares.collect::<Vec<_>>(), response.reason))
    };
    let (nobody, why) = explained("/cart/7", "true").await.unwrap();
    assert!(nobody.is_empty() && why.contains("no task is ready"), "{why}");

    let heard = TaskObserved::running(Some(cluster.raft.now()));
    let heard = BTreeMap::from(tasks.map(|task| (task, heard.clone())));
    let observed = Observed { tasks: heard.into(), ..Observed::default() };
    cluster.publish(observed, Report::default());
    let (all, why) = explained("/cart/7", "false").await.unwrap();
    assert_eq!((all, why.as_str()), (vec![(1, 900), (2, 100)], "by traffic weight"));
    let (new, why) = explained("/cart", "true").await.unwrap();
    assert_eq!(new, [(2, 1000)]);
    assert_eq!(why, "a match rule applies: header x-employee=true");
    let error = explained("/", "true").await.unwrap_err();
    assert_eq!(error.code, Code::NotFound);
    assert_eq!(error.message, "no service has a route for shop.example/");
    cluster.stop().await;
}

#[tokio::test]
async fn misspelled_ingress_label_is_rejected() {
    let cluster = Cluster::start().await;
    cluster.node("one").await;
    let mut nodes = cluster.nodes();
    let label = |value: &str| v1::LabelNodeRequest {
        node_id: "one".to_owned(),
        set: BTreeMap::from([("ingress".to_owned(), value.to_owned())]),
        remove: Vec::new(),
    };
    for wrong in ["no", "false", "Off"] {
        let refused = refusal(nodes.label_node(label(wrong)).await);
        assert_eq!(refused.field.as_deref(), Some("set"), "{refused}");
    }
    nodes.label_node(label("off")).await.unwrap();
    let state = Arc::clone(&cluster.raft.state().borrow());
    assert!(state.nodes().all(|node| !node.may_be_entry_point()));
    cluster.stop().await;
}
