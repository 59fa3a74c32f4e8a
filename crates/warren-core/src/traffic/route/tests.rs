//! Properties of routing.

use super::*;
use crate::spec::{HostName, RuleSource, STICKY_COOKIE, Sticky, TargetPort, TrafficRule};
use crate::traffic::SplitRules;
use crate::units::Weight;
use proptest::prelude::*;
use std::net::Ipv4Addr;

const OLD: RevisionNumber = RevisionNumber(1);
const NEW: RevisionNumber = RevisionNumber(2);

/// A service with three old tasks, one new one, and this weight for the new revision, in
/// thousandths.
fn view(share: Option<u16>) -> TrafficView {
    let endpoint = |task: u64, revision| Endpoint {
        task: TaskId(task),
        revision,
        node: NodeId(task % 2 + 1),
        address: Ipv4Addr::new(10, 210, 0, u8::try_from(task).unwrap()),
        ready: true,
    };
    let weight = |per_mille| Weight::from_per_mille(per_mille).unwrap();
    let weights = share.map(|share| vec![(OLD, weight(1000 - share)), (NEW, weight(share))]);
    let port = Arc::new(PublishedPort::new(80, TargetPort::Number(8080)));
    let published =
        PublishedTraffic { port, app: AppProtocol::Http, targets: vec![(OLD, 8080), (NEW, 9090)] };
    let web = ServiceTraffic {
        weights: weights.unwrap_or_default(),
        endpoints: vec![endpoint(1, OLD), endpoint(2, OLD), endpoint(3, OLD), endpoint(4, NEW)],
        published: vec![published],
        ..ServiceTraffic::default()
    };
    let host = |node: u64| {
        let subnet = Some("10.210.0.0/24".parse().unwrap());
        let address = [192, 0, 2, u8::try_from(node).unwrap()].into();
        let host = Host { subnet, ..Host::plain(NodeId(node), address) };
        (HostName::parse(&format!("n{node}")).unwrap(), host)
    };
    TrafficView {
        services: [(ServiceName::parse("web").unwrap(), Arc::new(web))].into(),
        hosts: [host(1), host(2)].into(),
        ..TrafficView::default()
    }
}

/// The only service of a view.
fn web(view: &mut TrafficView) -> &mut ServiceTraffic {
    view.services.values_mut().next().map(Arc::make_mut).unwrap()
}

/// The same during a rollout with rules.
fn with_rules(share: Option<u16>, rules: SplitRules) -> TrafficView {
    let mut view = view(share);
    let web = web(&mut view);
    (web.incoming, web.split) = (Some(NEW), Some(Arc::new(rules)));
    view
}

fn route(view: &TrafficView, unready: &[u64]) -> Arc<Route> {
    let unready = unready.iter().copied().map(TaskId).collect();
    route_of(&Routes::new(view, NodeId(1), &unready))
}

fn route_of(routes: &Routes) -> Arc<Route> {
    Arc::clone(routes.find("192.0.2.1:80".parse().unwrap(), Protocol::Tcp).unwrap())
}

fn anybody<'c>() -> Caller<'c> {
    Caller::at([192, 0, 2, 9].into())
}

fn chosen(route: &Route, turn: u64, random: u64) -> Backend {
    *route.choose(Draw { turn, random }, &anybody(), |_| true, |_| 0).unwrap()
}

/// The revision that a request with these headers gets.
fn asked(route: &Route, headers: &[(&str, &str)], turn: u64) -> RevisionNumber {
    let values = |name: &str| -> Vec<_> {
        headers.iter().filter(|(key, _)| *key == name).map(|(_, value)| *value).collect()
    };
    let caller = Caller { headers: &values, ..anybody() };
    route.choose(Draw { turn, random: turn }, &caller, |_| true, |_| 0).unwrap().revision
}

fn rule(source: RuleSource, value: &str) -> TrafficRule {
    TrafficRule { source, value: value.parse().unwrap() }
}

/// Users are identified by `x-user`, and `x-canary: true` always routes to the new revision.
fn staff_and_users() -> SplitRules {
    SplitRules {
        match_rules: vec![rule(RuleSource::header("X-Canary").unwrap(), "true")],
        sticky: Sticky::Header("x-user".to_owned()),
        mirror: 0,
    }
}

proptest! {
    #[test]
    fn split_is_exact_to_within_one_request(
        share in 0_u16..=1000, first in any::<u32>(), count in 1_u64..3000, random: u64,
    ) {
        let route = route(&view(Some(share)), &[]);
        let turns = u64::from(first)..u64::from(first) + count;
        let new = turns.filter(|turn| chosen(&route, *turn, random ^ turn).revision == NEW).count();
        let exact = count as f64 * f64::from(share) / 1000.0;
        prop_assert!((new as f64 - exact).abs() < 1.0, "{new} of {count} at {share}");
    }

    #[test]
    fn load_never_skews_the_split(turn in 0_u64..10_000, random: u64) {
        let route = route(&view(Some(100)), &[]);
        let busy = |backend: &Backend| if backend.revision == NEW { 1_000 } else { 0 };
        let calm = chosen(&route, turn, random).revision;
        let draw = Draw { turn, random };
        let chosen = route.choose(draw, &anybody(), |_| true, busy).unwrap();
        prop_assert_eq!(chosen.revision, calm);
    }

    #[test]
    fn a_task_that_is_not_ready_gets_nothing(turn: u32, random: u64, unready in 1_u64..=4) {
        let route = route(&view(Some(500)), &[unready]);
        prop_assert_ne!(chosen(&route, turn.into(), random).task, TaskId(unready));
    }

    #[test]
    fn retry_prefers_another_task_of_the_same_revision(turn: u32, random: u64) {
        let route = route(&view(None), &[]);
        let first = chosen(&route, turn.into(), random);
        let second = *route.choose_again(&[first], false, random, |_| true, |_| 0).unwrap();
        prop_assert_ne!(second.task, first.task);
        if first.revision == OLD {
            prop_assert_eq!(second.revision, OLD);
        }
        let last = route.choose_again(&[first, second], true, random, |_| true, |_| 0).unwrap();
        let left = |backend: &&Backend| backend.task != first.task && backend.task != second.task;
        prop_assert_eq!(last.is_local, route.backends().filter(left).any(|backend| backend.is_local));
    }

    #[test]
    fn growing_weight_only_moves_users_to_the_new_revision(
        user in "[a-z0-9]{1,12}", one in 0_u16..=1000, other in 0_u16..=1000, turn: u32,
    ) {
        let at = |share| {
            let route = route(&with_rules(Some(share), staff_and_users()), &[]);
            asked(&route, &[("x-user", user.as_str())], turn.into())
        };
        prop_assert!(at(one.min(other)) == OLD || at(one.max(other)) == NEW);
        prop_assert_eq!((at(0), at(1000)), (OLD, NEW));
    }

    #[test]
    fn all_nodes_and_all_requests_agree_about_a_user(
        user in "[a-z0-9]{1,12}", share in prop::option::of(0_u16..=1000), turns: (u32, u32),
    ) {
        let view = with_rules(share, staff_and_users());
        let on = |node, turn: u32| {
            let route = route_of(&Routes::new(&view, NodeId(node), &BTreeSet::new()));
            asked(&route, &[("x-user", user.as_str())], turn.into())
        };
        prop_assert_eq!(on(1, turns.0), on(2, turns.1));
    }

    #[test]
    fn match_rules_beat_sticky_users_who_beat_the_split(
        user in "[a-z0-9]{1,12}", share in 0_u16..=1000, turn: u32,
    ) {
        let user = user.as_str();
        let route = route(&with_rules(Some(share), staff_and_users()), &[]);
        let turns = || u64::from(turn)..u64::from(turn) + 1000;
        let new = |headers: &[(&str, &str)]| {
            turns().filter(|turn| asked(&route, headers, *turn) == NEW).count()
        };
        prop_assert_eq!(new(&[("x-user", user), ("x-canary", "true")]), 1000);
        prop_assert!([0, 1000].contains(&new(&[("x-user", user)])));
        prop_assert_eq!(new(&[("x-canary", "false")]), usize::from(share));
    }

    #[test]
    fn longest_prefix_of_exact_host_wins_over_wildcard(
        places in prop::collection::btree_set("(x|\\*)\\.test(/a|/b){0,3}", 0..8),
        host in "[xyXY]\\.test(:443)?",
        path in "/(a|b|ab)(/a|/b|/ab){0,3}",
    ) {
        let mut view = view(None);
        let traffic = |place: &String| RouteTraffic {
            route: Arc::new(place.parse().unwrap()),
            app: AppProtocol::Http,
            targets: vec![(OLD, 8080)],
        };
        web(&mut view).routes = places.iter().map(traffic).collect();
        let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
        let found = routes.find_host(&host, &path);
        let found = found.map(|route| route.ingress.as_ref().unwrap().host_and_path());

        let is_x = host.to_lowercase().starts_with('x');
        let segments = |path: &str| path.split('/').skip(1).map(str::to_owned).collect::<Vec<_>>();
        let fits = |place: &&String| {
            (place.starts_with('*') || is_x) && segments(&path).starts_with(&segments(place))
        };
        let rank = |place: &&String| (place.starts_with('x'), place.len());
        prop_assert_eq!(found.as_ref(), places.iter().filter(fits).max_by_key(rank));
    }
}

#[test]
fn escaped_path_matches_its_route() {
    let mut view = view(None);
    let route = Arc::new("x.test/%c3%bcber".parse().unwrap());
    web(&mut view).routes = vec![RouteTraffic { route, app: AppProtocol::Http, targets: vec![] }];
    let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
    for path in ["/über", "/%C3%BCber/uns", "/%c3%bc%62er"] {
        assert!(routes.find_host("x.test", path).is_some(), "{path}");
    }
    for path in ["/%C3%BCber%2Funs", "/%C3%BCber/%2e%2E%2fadmin", "/über/..%3b/admin"] {
        assert!(routes.is_ambiguous("x.test", path), "{path}");
    }
}

#[test]
fn a_request_needs_one_of_the_values_that_a_rule_accepts() {
    let cookie = || RuleSource::cookie("Team").unwrap();
    let rules = vec![
        rule(RuleSource::header("x-canary").unwrap(), "true"),
        rule(cookie(), "staff-*"),
        rule(cookie(), "~[a-f]+"),
    ];
    let rules = SplitRules { match_rules: rules, ..SplitRules::default() };
    let route = route(&with_rules(Some(0), rules), &[]);
    for (header, value, revision) in [
        ("x-canary", "true", NEW),
        ("x-canary", "truer", OLD),
        ("x-other", "true", OLD),
        ("cookie", "a=1; Team=staff-7", NEW),
        ("cookie", "Team=beef", NEW),
        ("cookie", "Team=beef!", OLD),
        ("cookie", "team=beef", OLD),
        ("cookie", "Team", OLD),
    ] {
        assert_eq!(asked(&route, &[(header, value)], 0), revision, "{header}: {value}");
    }
}

#[test]
fn retry_does_not_reach_a_new_revision_with_zero_weight() {
    let rules = |share| route(&with_rules(Some(share), staff_and_users()), &[]);
    let old = rules(0);
    let old: Vec<Backend> = old.backends().filter(|one| one.revision == OLD).copied().collect();
    assert_eq!(old.len(), 3);
    for last in [false, true] {
        assert_eq!(rules(0).choose_again(&old, last, 0, |_| true, |_| 0), None);
        let next = rules(100).choose_again(&old, last, 0, |_| true, |_| 0).copied();
        assert_eq!(next.map(|task| task.revision), Some(NEW), "everybody may see it");
    }
}

#[test]
fn a_path_that_a_server_could_resolve_to_another_route_is_ambiguous() {
    let mut view = view(None);
    let traffic = |place: &str| RouteTraffic {
        route: Arc::new(place.parse().unwrap()),
        app: AppProtocol::Http,
        targets: vec![(OLD, 8080)],
    };
    web(&mut view).routes = vec![traffic("x.test"), traffic("x.test/api")];
    let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
    for path in
        ["/api/a..b/..c/d%2Fe/%C3%A4.", "/api/a/../b", "/api//b;c", "//x/../y", "/.well-known"]
    {
        assert!(!routes.is_ambiguous("x.test", path), "{path}");
    }
    let leaving = ["/api/../x", "/api/%2E%2e/x", "/api/..%2Fx", "/api/..;a=b/x", "/api/..\\x"];
    let entering = ["//api/", "/x/../api/", "/./api", "/api;a/", "/api%2Fx", "/x//../../api"];
    for path in leaving.into_iter().chain(entering) {
        assert!(routes.is_ambiguous("x.test", path), "{path}");
    }
}

#[test]
fn client_without_a_cookie_gets_a_sticky_one() {
    let rules = SplitRules { sticky: Sticky::Cookie, ..SplitRules::default() };
    let route = route(&with_rules(Some(300), rules), &[]);
    let mut new = 0;
    for id in 0..1000 {
        let first = Caller { new_id: Some(id), ..anybody() };
        let header = format!("a=1; {STICKY_COOKIE}={}", route.new_cookie(&first).unwrap());
        let values = |name: &str| if name == "cookie" { vec![header.as_str()] } else { vec![] };
        let later = Caller { headers: &values, new_id: Some(7), ..anybody() };
        assert_eq!(route.bound(&first), route.bound(&later));
        assert_eq!(route.new_cookie(&later), None);
        new += u32::from(route.bound(&first) == Some((NEW, RoutingReason::Sticky)));
    }
    assert!((250..350).contains(&new), "{new} of 1000 at 30 %");
    assert_eq!(route.bound(&anybody()), None, "a connection has no cookies");
}

#[test]
fn an_address_stays_with_one_revision_however_it_is_written() {
    let rules = SplitRules { sticky: Sticky::Address, ..SplitRules::default() };
    let route = route(&with_rules(Some(500), rules), &[]);
    let bound = |address| route.bound(&Caller::at(address));
    let is_new = |last: &u8| {
        let address = Ipv4Addr::new(192, 0, 2, *last);
        let found = bound(address.into());
        assert_eq!(found, bound(address.to_ipv6_mapped().into()));
        found == Some((NEW, RoutingReason::Sticky))
    };
    let new = (0..=255).filter(is_new).count();
    assert!((100..156).contains(&new), "{new} of 256 at 50 %");
}

#[test]
fn percentage_of_requests_is_mirrored_to_the_new_revision() {
    let rules = SplitRules { mirror: 10, ..SplitRules::default() };
    let route = route(&with_rules(Some(0), rules), &[]);
    let old = chosen(&route, 0, 0);
    let copies = |of: &Backend| -> Vec<_> {
        (0..1000).filter_map(|random| route.mirror(of, random, |_| 0)).copied().collect()
    };
    let new = copies(&old);
    assert_eq!(new.len(), 100);
    assert!(new.iter().all(|task| task.revision == NEW));
    assert!(copies(&new[0]).is_empty());
}

#[test]
fn specific_address_takes_precedence_over_wildcard() {
    let mut view = view(None);
    let port = PublishedPort {
        address: Some([10, 211, 0, 5].into()),
        ..PublishedPort::new(80, TargetPort::Number(80))
    };
    let (app, targets) = (AppProtocol::Tcp, vec![(OLD, 80)]);
    let api = ServiceTraffic {
        published: vec![PublishedTraffic { port: Arc::new(port), app, targets }],
        ..ServiceTraffic::default()
    };
    view.services.insert(ServiceName::parse("zoo").unwrap(), Arc::new(api));
    let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
    let at = |address: &str| {
        routes.find(address.parse().unwrap(), Protocol::Tcp).map(|route| route.service.as_str())
    };
    assert_eq!(at("10.211.0.5:80"), Some("zoo"));
    assert_eq!(at("192.0.2.1:80"), Some("web"));
}

#[test]
fn ten_of_a_hundred_requests_reach_a_canary_of_ten_per_cent() {
    let route = route(&view(Some(100)), &[]);
    for start in [0, 7, 999, 123_456] {
        let new = (start..start + 100).filter(|turn| chosen(&route, *turn, *turn).revision == NEW);
        assert_eq!(new.count(), 10);
    }
}

#[test]
fn the_less_busy_of_two_tasks_is_chosen_and_each_revision_has_its_port() {
    let (old, new) = (route(&view(Some(0)), &[3]), route(&view(Some(1000)), &[]));
    let busy = |backend: &Backend| u32::from(backend.task == TaskId(1));
    for random in 0..100_u64 {
        let random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let draw = Draw { turn: 0, random };
        let chosen = old.choose(draw, &anybody(), |_| true, busy).unwrap();
        assert_eq!(chosen.task, TaskId(2));
        assert_eq!(chosen.address.port(), 8080);
    }
    assert_eq!(chosen(&new, 0, 0).address.port(), 9090);
}

#[test]
fn processes_are_reached_from_their_own_machine_only() {
    let mut view = view(None);
    view.hosts.values_mut().for_each(|host| host.subnet = None);
    let tasks = |view: &TrafficView| -> Vec<u64> {
        route(view, &[]).backends().map(|backend| backend.task.0).collect()
    };
    assert_eq!(tasks(&view), [2, 4], "node 1 has these");
    view.hosts.values_mut().for_each(|host| host.address = [127, 0, 0, 1].into());
    assert_eq!(tasks(&view), [1, 2, 3, 4], "two nodes on one machine");
}

/// The segments that a lenient upstream serves for `path`: it decodes every escape, takes a
/// backslash for a slash, drops path parameters and resolves dot segments.
fn resolved(path: &str) -> Vec<String> {
    let mut pieces = path.split('%');
    let mut decoded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let digits = piece.get(..2).filter(|two| two.bytes().all(|one| one.is_ascii_hexdigit()));
        match digits.map(|digits| u8::from_str_radix(digits, 16).unwrap()) {
            Some(byte) => decoded.extend([char::from(byte)].into_iter().chain(piece[2..].chars())),
            None => decoded.extend(['%'].into_iter().chain(piece.chars())),
        }
    }
    let mut segments = Vec::new();
    for segment in decoded.split(['/', '\\']) {
        match segment.split(';').next().unwrap_or_default() {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name.to_owned()),
        }
    }
    segments
}

/// The input is a hostname, a path and `Cookie` headers, one per line.
#[test]
fn fuzz_path_and_cookies() {
    let staff = rule(RuleSource::cookie("team").unwrap(), "staff");
    let rules = SplitRules { match_rules: vec![staff], sticky: Sticky::Cookie, mirror: 0 };
    let mut view = with_rules(Some(500), rules);
    let traffic = |place: &str| RouteTraffic {
        route: Arc::new(place.parse().unwrap()),
        app: AppProtocol::Http,
        targets: vec![(OLD, 8080), (NEW, 8080)],
    };
    web(&mut view).routes = vec![traffic("x.test/api"), traffic("*.test/api")];
    let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
    warren_fuzz::check("path_and_cookies", |input| {
        let input = String::from_utf8_lossy(input);
        let lines: Vec<&str> = input.split('\n').collect();
        let [host, path, cookies @ ..] = &lines[..] else { return false };
        let normal = url_path::normalize(path);
        assert_eq!(url_path::normalize(&normal), normal);
        let Some(route) = routes.find_host(host, path) else { return false };
        assert!(routes.knows_host(host));

        // The proxy refuses these.
        if routes.is_ambiguous(host, path) {
            return false;
        }
        assert_eq!(resolved(path).first().map(String::as_str), Some("api"), "path traversal");

        let revision = |cookies: &[&str], turn| {
            let headers: Vec<_> = cookies.iter().map(|cookie| ("cookie", *cookie)).collect();
            asked(route, &headers, turn)
        };
        // No cookie, however malformed, may hide one that follows it.
        let then = |last: &str| format!("{}; {last}", cookies.join("; "));
        assert_eq!(revision(&[&then("team=staff")], 0), NEW);
        let user = then(&format!("{}=7", STICKY_COOKIE));
        assert_eq!(revision(&[&user], 0), revision(&[&user], 1));
        revision(cookies, 0);
        true
    });
}

/// Sends a request as a browser would, and stores the response's cookie. Returns the revision that
/// it reaches.
fn browse(route: &Route, cookie: &mut String, accept: &str, draw: Draw) -> RevisionNumber {
    let sent = cookie.clone();
    let headers = |name: &str| match name {
        "cookie" => vec![sent.as_str()],
        "accept" => vec![accept],
        _ => Vec::new(),
    };
    let caller = Caller { headers: &headers, new_id: Some(draw.random), ..anybody() };

    let pinned = route.choose_for_browser(&caller, draw.random, |_| true, |_| 0);
    let backend = pinned.or_else(|| route.choose(draw, &caller, |_| true, |_| 0)).unwrap();
    if let Some(new) = route.browser_cookie(&caller, backend) {
        *cookie = new;
    }
    backend.revision
}

#[test]
fn browsers_change_version_once_and_only_between_pages() {
    let mut rng = crate::split_mix::SplitMix::new(1);
    let mut draw = || Draw { turn: rng.draw(), random: rng.draw() };
    let mut browsers = vec![(String::new(), OLD); 2000];

    for (share, expected) in [(Some(0), 0), (Some(100), 200), (None, 500), (Some(800), 1600)] {
        let mut view = view(share);
        web(&mut view).incoming = Some(NEW);
        let route = route(&view, &[]);

        for (cookie, page) in &mut browsers {
            assert_eq!(browse(&route, cookie, "*/*", draw()), *page);
            let next = browse(&route, cookie, "text/html", draw());
            assert!(next >= *page);
            *page = next;
        }
        let moved = browsers.iter().filter(|(_, page)| *page == NEW).count();
        assert!(moved.abs_diff(expected) < 70, "{moved} at {share:?}");
    }
}

#[test]
fn cookie_reaches_no_revision_without_traffic() {
    let route = route(&with_rules(Some(0), SplitRules::default()), &[]);
    for accept in ["*/*", "text/html"] {
        let mut forged = "warren_version_web=2.0.2".to_owned();
        assert_eq!(browse(&route, &mut forged, accept, Draw { turn: 0, random: 0 }), OLD);
    }
}

fn view_with_routes(routes: &[&str]) -> TrafficView {
    let mut view = view(None);
    for route in routes {
        let route = Arc::new(route.parse().unwrap());
        web(&mut view).routes.push(RouteTraffic { route, app: AppProtocol::Http, targets: vec![] });
    }
    view
}

#[test]
fn guard_covers_other_spellings_of_its_path() {
    const SPELLINGS: &str = "/Admin /ADMIN/users /admin.json /admin%20 /%20admin /admin%00 /adm%C4%B1n /%252e/admin \
                             /%2561dmin /index.php/admin /x/../Admin //ADMIN /Admin;x /admin%85";
    for guard in ["basic-auth=staff", "allow=10.0.0.1", "allow=10.0.0.1,strip"] {
        let view =
            view_with_routes(&["x.test", "x.test/admin/help", &format!("x.test/admin,{guard}")]);
        let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
        let is_open = |path| {
            !routes.is_ambiguous("x.test", path)
                && !routes.find_host("x.test", path).unwrap().is_guarded()
        };

        for path in SPELLINGS.split(' ') {
            assert!(!is_open(path), "{path} gets past {guard}");
        }
        for path in ["/", "/administrator", "/admin-guide", "/x/admin", "/index.php", "/admin/help"]
        {
            assert!(is_open(path), "{path}");
        }
        assert_eq!(routes.is_ambiguous("x.test", "/admin.css"), guard.ends_with("strip"));
    }
}

#[test]
fn wildcard_gets_no_path_of_another_apps_hostname() {
    let mut preview = web(&mut view_with_routes(&["*.shop.test"])).clone();
    preview.app = "preview".parse().ok();
    let mut view = view_with_routes(&["pay.shop.test/api"]);
    view.services.insert("preview-web".parse().unwrap(), Arc::new(preview));

    let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
    assert!(routes.find_host("pr-1.shop.test", "/").is_some());
    assert!(routes.find_host("pay.shop.test", "/").is_none());
}

#[test]
fn wide_networks_leave_out_the_clusters_own_containers() {
    for (network, client, is_listed) in [
        ("10.0.0.0/8", "10.1.2.3", true),
        ("10.0.0.0/8", "10.210.0.7", false),
        ("10.0.0.0/8", "::ffff:10.210.0.7", false),
        ("10.210.0.0/16", "10.210.0.7", true),
        ("0.0.0.0/0", "10.210.0.7", true),
        ("192.0.2.0/24", "192.0.2.1", true),
        ("192.0.2.0/24", "192.0.2.2", false),
        ("192.0.2.2", "192.0.2.2", true),
    ] {
        let mut view =
            view_with_routes(&[&format!("x.test,allow={network},trusted-proxy={network}")]);
        view.pool = "10.210.0.0/16".parse().ok();
        let routes = Routes::new(&view, NodeId(1), &BTreeSet::new());
        let route = routes.find_host("x.test", "/").unwrap();

        let client = client.parse().unwrap();
        assert_eq!(
            [route.allows(client), route.trusts(client)],
            [is_listed; 2],
            "{client} in {network}"
        );
    }
}
