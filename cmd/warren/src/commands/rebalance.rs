//! `warren rebalance`

use crate::client::{ClientArgs, request, service_error};
use crate::commands::Run;
use crate::error::{Error, Exit, Result};
use crate::output::{self, OutputArgs};
use clap::Args;
use warren_core::units::counted;
use warren_wire::v1;

/// Spread tasks evenly across nodes
///
/// After a failover, all tasks may be on the remaining nodes. Warren does not move them
/// automatically when other nodes come back. This command does, within the update limits of each
/// service, as in a drain.
#[derive(Args, Debug)]
#[command(after_help = examples!("warren rebalance --dry-run", "warren rebalance web"))]
pub struct Rebalance {
    /// Service to rebalance [default: all services]
    service: Option<String>,
    /// Print which tasks would move and why, and move none. The exit code is 8 if there are any
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

impl Run for Rebalance {
    async fn run(self, client: &ClientArgs) -> Result {
        let client = client.connect().await?;
        let service_id = self.service.clone().unwrap_or_default();
        let mut services = client.services();
        let plan = if self.dry_run {
            services.plan_rebalance(request(v1::PlanRebalanceRequest { service_id })).await
        } else {
            services.rebalance(request(v1::RebalanceRequest { service_id })).await
        };
        let plan = plan.map_err(service_error)?.into_inner();

        output::ignore_broken_pipe(output::print(self.output.output, &plan, table))?;
        for skipped in &plan.left {
            output::say(format_args!("{} is not rebalanced: {}", skipped.service, skipped.why));
        }
        output::say(summary(&plan, self.dry_run));

        if self.dry_run && !plan.moves.is_empty() {
            return Err(Error::code(Exit::Pending as u8));
        }
        Ok(())
    }
}

fn table(plan: &v1::RebalancePlan) -> String {
    if plan.moves.is_empty() {
        return String::new();
    }
    let rows = plan.moves.iter().map(|task_move| {
        let why = task_move.why.clone();
        vec![
            task_move.task.clone(),
            task_move.task_id.clone(),
            task_move.from_node.clone(),
            task_move.to_node.clone(),
            why,
        ]
    });
    output::table(&["TASK", "ID", "FROM", "TO", "WHY"], rows)
}

fn summary(plan: &v1::RebalancePlan, is_dry_run: bool) -> String {
    let count = u32::try_from(plan.moves.len()).unwrap_or(u32::MAX);
    match (count, is_dry_run) {
        (0, _) => "there is nothing to move".to_owned(),
        (_, true) => {
            format!("{} would move; to move them, leave out --dry-run", counted(count, "task"))
        }
        (_, false) => {
            let tasks = counted(count, "task");
            format!(
                "moving {tasks} within the update limits of their services: see `warren status`"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planned_moves_are_shown_with_reasons() {
        let one = v1::TaskMove {
            task_id: "t7".into(),
            task: "web.2".into(),
            from_node: "a".into(),
            to_node: "b".into(),
            why: "3 of the service there, 0 here".into(),
        };
        let plan = v1::RebalancePlan { moves: vec![one], left: Vec::new() };
        let shown = table(&plan);
        assert!(shown.contains("web.2  t7  a     b   3 of the service there, 0 here"), "{shown}");
        assert_eq!(summary(&plan, true), "1 task would move; to move them, leave out --dry-run");
        let none = v1::RebalancePlan::default();
        assert_eq!(
            (table(&none).as_str(), summary(&none, false).as_str()),
            ("", "there is nothing to move")
        );
    }
}
