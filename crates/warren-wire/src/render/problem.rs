//! Renders the list of problems.

use crate::convert::node_problem;
use crate::v1;
use warren_core::problems::Problem;

/// Renders problems, in the same order.
#[must_use]
pub fn problems(problems: &[Problem]) -> Vec<v1::Problem> {
    let render = |problem: &Problem| v1::Problem {
        kind: v1::ProblemKind::from(problem.kind).into(),
        name: problem.name.clone(),
        subject: problem.subject.clone(),
        text: problem.text.clone(),
        command: problem.command(),
        urgency: v1::ProblemUrgency::from(problem.urgency).into(),
        node_problem: problem.node_problem.as_ref().map(node_problem::render),
        services: problem.services.iter().map(ToString::to_string).collect(),
        impact: v1::ProblemImpact::from(problem.impact).into(),
    };
    problems.iter().map(render).collect()
}
