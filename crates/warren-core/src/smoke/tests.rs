//! Which pages are requested, and which outcomes pass.

use super::*;
use crate::spec::ServiceSpec;

fn publishing(ports: &[&str]) -> ServiceSpec {
    let mut spec = ServiceSpec::new("web".parse().unwrap(), "web:1".parse().unwrap());
    spec.publish = ports.iter().map(|port| port.parse().unwrap()).collect();
    spec
}

fn loaded(scripts: u8, is_broken: bool) -> Outcome {
    let broken = is_broken.then(|| BrokenScript { path: "/app.js".to_owned(), status: Some(404) });
    Outcome::Loaded(Loaded { status: 200, scripts, broken, ..Loaded::default() })
}

fn judge(old: Option<&Outcome>, new: &Outcome, is_healthy: bool) -> Finding {
    let spec = publishing(&["8000:80"]);
    let pages = pages(&spec, &spec.template);
    let id = pages[0].id();

    let baseline = old.map(|old| (id, old.clone())).into_iter().collect();
    let trial = Some(Trial { baseline, ..Trial::default() });
    let report = Report { pages: [(id, new.clone())].into(), ..Report::default() };
    SmokeTest { pages, trial, ..SmokeTest::default() }.judge(&report, is_healthy)
}

fn faults() -> Vec<Outcome> {
    let statuses = [400, 403, 404, 500, 502].map(Outcome::Status);
    let others = [
        Outcome::Empty,
        Outcome::RedirectLoop,
        Outcome::Localhost,
        Outcome::Timeout,
        Outcome::NotHttp,
    ];
    let installer = Loaded { placeholder: Some(Placeholder::Installer), ..Loaded::default() };
    let with_good_status = [loaded(1, true), Outcome::Loaded(installer), Outcome::PhpError];
    statuses.into_iter().chain(others).chain(with_good_status).collect()
}

#[test]
fn fault_only_counts_if_it_is_new() {
    let good = loaded(2, false);
    for fault in faults() {
        assert!(matches!(judge(Some(&good), &fault, false), Finding::Failing(_)), "{fault}");
        assert_eq!(judge(Some(&fault), &fault, false), Finding::Passed, "{fault}");
        assert_eq!(judge(Some(&fault), &good, false), Finding::Passed, "{fault}");
    }
}

#[test]
fn first_deployment_only_fails_for_errors_and_silence() {
    let mut failing = faults();
    failing.retain(|fault| judge(None, fault, false) != Finding::Passed);
    assert_eq!(
        failing,
        [
            Outcome::Status(500),
            Outcome::Status(502),
            Outcome::Timeout,
            Outcome::NotHttp,
            Outcome::PhpError
        ]
    );
}

#[test]
fn own_health_check_only_excuses_a_removed_page() {
    let mut excused = faults();
    excused.retain(|fault| judge(Some(&loaded(2, false)), fault, true) == Finding::Passed);
    assert_eq!(excused, [Outcome::Status(404)]);
}

#[test]
fn other_protocols_get_no_request() {
    let spec = publishing(&["8080:5432", "25:25", "8000:443", "7000:7000", "80:9999", "1234:3000"]);
    let ports: Vec<_> = pages(&spec, &spec.template).iter().map(|page| page.port).collect();
    assert_eq!(ports, [9999, 3000]);
}

#[test]
fn listed_paths_are_requested_from_any_port() {
    let mut spec = publishing(&["7000:7001"]);
    spec.update.smoke = "/ /login".parse().unwrap();
    let found = pages(&spec, &spec.template);
    let found: Vec<_> = found.iter().map(|page| (page.port, page.path.as_str())).collect();
    assert_eq!(found, [(7001, "/"), (7001, "/login")]);
}

#[test]
fn site_that_serves_pages_is_not_waited_for_like_one_that_starts() {
    let spec = publishing(&["8000:80", "2222:22"]);
    let pages = pages(&spec, &spec.template);
    let report = Report {
        sockets: Some(Sockets { open: [80].into(), ..Sockets::default() }),
        pages: [(pages[0].id(), loaded(0, false))].into(),
        ..Report::default()
    };
    let mut test =
        SmokeTest { pages, ports: PortRule::All([22, 80].into()), ..SmokeTest::default() };

    test.trial = Some(Trial::default());
    assert!(matches!(test.judge(&report, false), Finding::Failing(_)));
    test.trial = Some(Trial { may_migrate: true, ..Trial::default() });
    assert!(matches!(test.judge(&report, false), Finding::NotListening(_)));
}

#[test]
fn only_a_fast_page_that_becomes_slow_fails() {
    let taking = |ms| {
        let speed = std::time::Duration::from_millis(ms).into();
        Outcome::Loaded(Loaded { speed, ..Loaded::default() })
    };
    let passes = |old, new| judge(Some(&taking(old)), &taking(new), false) == Finding::Passed;

    assert!(!passes(100, 3000));
    for old in (0..5000).step_by(50) {
        assert!(passes(old, 4 * old) && passes(old, 1999), "{old}ms");
    }
}

#[test]
fn one_placeholder_does_not_excuse_another() {
    let showing = |what| Outcome::Loaded(Loaded { placeholder: Some(what), ..Loaded::default() });
    let passes = |old: &Outcome, new| judge(Some(old), &showing(new), false) == Finding::Passed;

    assert!(!passes(&showing(Placeholder::DirectoryListing), Placeholder::DefaultPage));
    assert!(passes(&showing(Placeholder::DefaultPage), Placeholder::Installer));
    for old in [showing(Placeholder::DefaultPage), Outcome::Elsewhere, Outcome::Status(401)] {
        assert!(!passes(&old, Placeholder::SourceCode), "{old}");
    }
}
