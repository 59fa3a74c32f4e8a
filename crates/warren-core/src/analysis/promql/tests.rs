//! Tests of queries, from scraped pages to the verdict.

use super::Expression;
use crate::analysis::checks::{
    Exposition, Sample, Source, SourceProblems, TaskMetrics, TaskWindow, Track, Verdict, Window,
    assess,
};
use crate::id::TaskId;
use crate::spec::{Bound, Limits, Measuring, MetricLimits, Unit, built_in_metric};
use crate::time::ClusterTime;
use proptest::prelude::*;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// What a leader knows after it has received these pages. Each comes from a task of a revision, at
/// a time in seconds.
fn received(query: &str, pages: &[(Track, u64, u64, &str)]) -> TaskWindow {
    let expression = Expression::parse(query).unwrap();
    let names = expression.names().into_iter().map(str::to_owned).collect();
    let mut tasks = TaskWindow::default();
    for (track, task, seconds, page) in pages {
        let mut exposition = Exposition::new(&names);
        let read = exposition.read(page.as_bytes()).and_then(|()| exposition.finish());
        let scrape = read.as_ref().err().cloned().unwrap_or_default();
        let problems = SourceProblems { scrape, ..SourceProblems::default() };
        let read = TaskMetrics { task: TaskId(*task), values: read.unwrap_or_default(), problems };
        tasks.add(*track, read, ClusterTime::from_ms(seconds * 1_000), MINUTE);
    }
    tasks
}

fn measure(tasks: &TaskWindow, query: &str, track: Track) -> Sample {
    let window = Window { until: ClusterTime::from_ms(60_000), length: MINUTE };
    tasks.measure(query, track, window)
}

/// Measures the new revision, whose tasks have served these pages.
fn canary(query: &str, pages: &[(u64, u64, &str)]) -> Sample {
    let pages = pages.iter().map(|(task, seconds, page)| (Track::Canary, *task, *seconds, *page));
    measure(&received(query, &pages.collect::<Vec<_>>()), query, Track::Canary)
}

#[test]
fn counter_resets_are_handled() {
    let pages =
        [(1, 0, "jobs 100\n"), (1, 20, "jobs 130\n"), (1, 40, "jobs 10\n"), (1, 60, "jobs 30\n")];
    assert_eq!(canary("increase(jobs)", &pages), Sample::Value(60.0));
    assert_eq!(canary("rate(jobs)", &pages), Sample::Value(1.0));
    assert_eq!(canary("(rate(jobs) + 3) * 2 / 4 - 1", &pages), Sample::Value(1.0));
}

#[test]
fn deriv_is_the_trend_of_a_gauge() {
    let trend =
        |[a, b, c]: [&str; 3]| canary("sum(deriv(queue))", &[(1, 0, a), (1, 30, b), (1, 60, c)]);
    assert_eq!(trend(["queue 10\n", "queue 40\n", "queue 70\n"]), Sample::Value(1.0));
    assert_eq!(trend(["queue 70\n", "queue 90\n", "queue 10\n"]), Sample::Value(-1.0));
    assert_eq!(trend(["queue 0.1\n"; 3]), Sample::Value(0.0));
}

#[test]
fn scraped_timestamps_are_ignored() {
    let pages = [(1, 0, "jobs 0 99999999999999\n"), (1, 60, "jobs 60 1\n")];
    assert_eq!(canary("rate(jobs)", &pages), Sample::Value(1.0));
}

#[test]
fn values_are_per_task() {
    let pages = [
        (1, 50, "queue{of=\"a\"} 1\nqueue{of=\"b\"} 3\n"),
        (2, 50, "queue{of=\"a\"} 5\nqueue{of=\"b\"} 7\n"),
    ];
    for (query, value) in [
        ("sum(queue)", 8.0),
        ("avg(queue)", 4.0),
        ("max(queue)", 7.0),
        ("queue{of='a'}", 3.0),
        ("sum(queue{of=~'[bc]'})", 5.0),
        ("sum(queue{of!='a', on=''})", 5.0),
        ("sum(queue / queue)", 2.0),
    ] {
        assert_eq!(canary(query, &pages), Sample::Value(value), "{query}");
    }
}

/// vLLM has separate series for each engine, and an engine for each group of GPUs.
#[test]
fn the_load_of_a_model_is_that_of_all_its_engines() {
    let measure = |name: &str, [running, waiting, cache]: [[f64; 2]; 3]| {
        let series = |name: &str, [first, second]: [f64; 2]| {
            format!("vllm:{name}{{engine=\"0\"}} {first}\nvllm:{name}{{engine=\"1\"}} {second}\n")
        };
        let page = [
            series("num_requests_running", running),
            series("num_requests_waiting", waiting),
            series("kv_cache_usage_perc", cache),
        ]
        .concat();
        let (_, query) = built_in_metric(&name.parse().unwrap()).unwrap();
        canary(&query, &[(1, 50, &*page)])
    };
    let busy = [[2.0, 1.0], [1.0, 0.0], [1.0, 0.5]];
    assert_eq!(measure("kv_cache", busy), Sample::Value(0.75));
    assert_eq!(measure("waiting_requests", busy), Sample::Value(0.25));
    let idle = measure("waiting_requests", [[0.0; 2]; 3]);
    assert!(matches!(idle, Sample::NoData(_)), "{idle:?}");
}

#[test]
fn a_task_that_has_just_started_does_not_count_as_idle() {
    let pages = [(1, 0, "jobs 0\n"), (1, 60, "jobs 60\n"), (2, 60, "jobs 0\n")];
    assert_eq!(canary("sum(rate(jobs))", &pages), Sample::Value(1.0));
}

// req: A16
#[test]
fn quantiles_are_those_of_all_tasks_together() {
    let page = |fast: u32, all: u32| {
        let bucket = |le: &str, count: u32| format!("ttft_bucket{{le=\"{le}\"}} {count}\n");
        [bucket("0.1", 0), bucket("0.5", fast), bucket("1", all), bucket("+Inf", all)].concat()
    };
    let (idle, quick, slow) = (page(0, 0), page(60, 60), page(0, 40));
    let pages = [(1, 0, &*idle), (2, 0, &*idle), (1, 60, &*quick), (2, 60, &*slow)];
    let quantile =
        |share: &str| canary(&format!("histogram_quantile({share}, rate(ttft_bucket))"), &pages);
    // 60 of 100 lie between 0.1 and 0.5, the others between 0.5 and 1.
    let found = ["0.3", "0.8"].map(|share| quantile(share).number().unwrap());
    assert!((found[0] - 0.3).abs() < 1e-9 && (found[1] - 0.75).abs() < 1e-9, "{found:?}");
    assert!(quantile("0.8").text(Unit::Time).ends_with(" in 100 events"), "its rates are counted");
    let both = "histogram_quantile(0.8, rate(ttft_bucket)) * 2";
    assert_eq!(canary(both, &pages), Sample::Value(1.5));
    let pages = [(1, 0, &*idle), (1, 60, &*idle)];
    let nothing = canary("histogram_quantile(0.9, rate(ttft_bucket))", &pages);
    assert!(matches!(nothing, Sample::NoData(_)), "{nothing:?}");
    let torn = [(1, 60, "ttft_bucket{le=\"1\"} 5\n")];
    let torn = canary("histogram_quantile(0.9, ttft_bucket)", &torn);
    assert!(matches!(torn, Sample::Error(_)), "{torn:?}");
}

/// The sum of two tasks may be infinite, although each of them reports a number.
#[test]
fn a_histogram_with_impossible_counts_is_an_error() {
    let query = "histogram_quantile(0.95, rate(h_bucket))";
    let page = |count: f64| format!("h_bucket{{le=\"1\"}} 0\nh_bucket{{le=\"+Inf\"}} {count}\n");
    for (first, last, why) in [
        (0.0, 1e296, "a bucket of the histogram has 2e296 events"),
        (0.0, 1e308, "a bucket of the histogram has inf events"),
        (0.0, -5.0, "a bucket of the histogram has -1e1 events"),
    ] {
        let (first, last) = (page(first), page(last));
        let pages = [(1, 0, &*first), (2, 0, &*first), (1, 60, &*last), (2, 60, &*last)];
        let Sample::Error(found) = canary(query, &pages) else { panic!("{why}") };
        assert!(found.starts_with(why), "{found}");
    }
}

#[test]
fn what_is_missing_or_broken_never_passes() {
    let two = "jobs{of=\"a\"} 1\njobs{of=\"b\"} 2\n";
    for (query, page, verdict, why) in [
        ("jobs", "other 1\n", Verdict::NoData, "no task has reported a value of jobs"),
        ("jobs", "jobs NaN\n", Verdict::NoData, "no task has reported a value of jobs"),
        ("rate(jobs)", "jobs 1\n", Verdict::NoData, "two values of jobs"),
        ("jobs{of='c'}", two, Verdict::NoData, "with these labels"),
        ("sum(jobs) / 0", two, Verdict::NoData, "the value is inf"),
        ("jobs", two, Verdict::Error, "write sum(…)"),
        ("jobs{of='a'} / jobs{of='b'}", two, Verdict::Error, "write sum(…) around each"),
        ("jobs", "<html>\n", Verdict::Error, "line 1 is not a metric"),
        ("jobs", "jobs 1", Verdict::Error, "in the middle of a line"),
        ("jobs[5m]", "", Verdict::Error, "remove ranges"),
    ] {
        let sample = if query.contains('[') {
            measure(&TaskWindow::default(), query, Track::Canary)
        } else {
            canary(query, &[(1, 60, page)])
        };
        let found = assess(&MetricLimits::default(), &Measuring::default(), &sample, None);
        assert_eq!(found.verdict, verdict, "{query}: {found:?}");
        assert!(found.text.contains(why), "{query}: {found:?}");
    }
}

/// The metrics that the source documents ask for, each with a good and a bad version.
// req: A13, C9, C13, C14, C15, C22, D22, D23, D24, E31
#[test]
fn application_metrics_are_checked_against_thresholds() {
    for (query, bound, limit, good, bad) in [
        // The stable version has three times as many tasks, and each has generated 100 tokens.
        ("sum(rate(tokens))", Bound::RatioMin, "0.95", "tokens 96\n", "tokens 94\n"),
        (
            "sum(rate(tasks{result='ok'})) / sum(rate(tasks))",
            Bound::Min,
            "99%",
            "tasks{result=\"ok\"} 199\ntasks{result=\"failed\"} 1\n",
            "tasks{result=\"ok\"} 98\ntasks{result=\"failed\"} 2\n",
        ),
        (
            "rate(hits) / rate(asked)",
            Bound::Min,
            "90%",
            "hits 19\nasked 20\n",
            "hits 8\nasked 10\n",
        ),
        ("avg(health)", Bound::Min, "95%", "health 0.96\n", "health 0.94\n"),
        (
            "rate(audited) / rate(calls)",
            Bound::Min,
            "100%",
            "audited 7\ncalls 7\n",
            "audited 6\ncalls 7\n",
        ),
        ("queue_depth", Bound::Max, "0", "queue_depth 0\n", "queue_depth 4\n"),
    ] {
        let limits = Limits::from([(bound, limit.parse().unwrap())]);
        let limits = MetricLimits { critical: limits, warning: Limits::new() };
        let verdict = |page: &str| {
            let zero = "tokens 0\nhits 0\nasked 0\naudited 0\ncalls 0\ntasks{result=\"ok\"} 0\n\
                        tasks{result=\"failed\"} 0\n";
            let stable = (1..4).flat_map(|task| {
                [(Track::Stable, task, 0, zero), (Track::Stable, task, 60, "tokens 100\n")]
            });
            let canary = [(Track::Canary, 4, 0, zero), (Track::Canary, 4, 60, page)];
            let tasks = received(query, &stable.chain(canary).collect::<Vec<_>>());
            let [stable, canary] =
                [Track::Stable, Track::Canary].map(|track| measure(&tasks, query, track));
            assess(&limits, &Measuring::default(), &canary, Some(&stable)).verdict
        };
        assert_eq!((verdict(good), verdict(bad)), (Verdict::Pass, Verdict::Fail), "{query}");
    }
}

proptest! {
    /// However a counter is scraped and reset, its increase is never negative and never overstated.
    #[test]
    fn a_counter_never_runs_backwards(values in proptest::collection::vec(0..1_000_u32, 2..7)) {
        let texts: Vec<String> = values.iter().map(|value| format!("jobs {value}\n")).collect();
        let pages = texts.iter().zip(0..).map(|(text, i)| (1, i * 10, text.as_str()));
        let pages: Vec<_> = pages.collect();
        let Sample::Value(grown) = canary("increase(jobs)", &pages) else { panic!("no value") };
        let most: u32 = values.iter().sum();
        prop_assert!((0.0..=f64::from(most)).contains(&grown), "{grown}");
    }
}

/// The input is a query and two consecutive scrapes of a task, separated by `|`. Deployers choose
/// the first, and tasks the others.
#[test]
fn fuzz_promql() {
    warren_fuzz::check("promql", |input| {
        let input = String::from_utf8_lossy(input);
        let mut parts = input.rsplitn(3, '|');
        let (Some(second), Some(first), Some(query)) = (parts.next(), parts.next(), parts.next())
        else {
            return false;
        };
        if Expression::parse(query).is_err() {
            return false;
        }
        // NaN compares as false with every threshold, so it would pass them all.
        if let Sample::Value(value) =
            canary(query, &[(1, 0, first), (1, 60, second), (2, 60, first)])
        {
            assert!(value.is_finite(), "{value}");
        }
        true
    });
}
