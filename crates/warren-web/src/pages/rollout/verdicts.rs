//! Rollout analysis results for the new version, one row per verdict.

use maud::{Html, html};
use warren_view::verdict::MetricVerdict;
use warren_wire::v1;

/// All verdicts. Empty if Warren doesn't analyze the new version.
pub(in crate::pages) fn table(rollout: &v1::Rollout) -> Html {
    let verdicts = MetricVerdict::all(rollout);
    html! {
        @if !verdicts.is_empty() {
            h2 { "Verdicts" }
            table {
                thead { tr { th { "Metric" } th { "Result" } th { "Measured" } } }
                tbody {
                    @for verdict in &verdicts {
                        tr {
                            th scope="row" {
                                (verdict.metric)
                                @if !verdict.limit.is_empty() { small { (verdict.limit) } }
                            }
                            td { (verdict.result) }
                            td { (verdict.measured) small { (verdict.counted) } }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::canary;
    use warren_wire::v1::MetricResult;

    #[test]
    fn a_verdict_has_its_result_and_the_numbers_behind_it() {
        let mut rollout = canary();
        rollout.metrics.push(v1::MetricStatus {
            name: "error_rate".into(),
            result: MetricResult::Passed.into(),
            last: v1::MetricVerdict::Pass.into(),
            text: "0.10% in 1000 requests".into(),
            good: 3,
            failed: 0,
            limit: "> 1%".into(),
            query: "proxy: error_rate".into(),
            ..Default::default()
        });
        let text = table(&rollout).into_string();
        for part in [
            "<td>not worse than the old version</td><td>52 requests<small>",
            "error_rate<small>bad if &gt; 1%, from proxy: error_rate</small></th>",
            "<td>passed</td><td>0.10% in 1000 requests<small>3 good and 0 bad measurements",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        rollout.analysis.as_mut().unwrap().finding = "25 of 52 failed".into();
        let text = table(&rollout).into_string();
        assert!(text.contains("worse than the old version: 25 of 52 failed"), "{text}");
        assert_eq!(table(&v1::Rollout::default()).into_string(), "");
    }
}
