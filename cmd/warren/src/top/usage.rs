//! The CPU and memory that nodes and services use.

use super::page::Page;
use super::sheet::{Entry, Sheet};
use std::cmp::Reverse;
use warren_core::units::MilliCpu;
use warren_view::format::{size, usage};
use warren_view::overview::Overview;
use warren_wire::v1;

/// Renders the page. As in `top`, the busiest services come first.
pub fn write(sheet: &mut Sheet, data: &Overview) {
    let nodes = data.nodes.iter().map(|node| {
        let [cpu, memory] = usage(node.usage);
        let cpu = format!("{cpu}/{}", MilliCpu(node.cpu_milli));
        let memory = format!("{memory}/{}", size(node.memory_bytes));
        let cells = vec![
            node.hostname.clone(),
            cpu,
            memory,
            node.tasks.to_string(),
            node.status().to_string(),
        ];
        Entry { cells, ..Entry::default() }
    });
    sheet.table(&["Node", "CPU", "Memory", "Tasks", "State"], nodes.collect());
    sheet.gap();

    let mut services: Vec<&v1::Service> = data.services.iter().collect();
    services.sort_by_key(|service| Reverse(service.usage.and_then(|usage| usage.cpu_milli)));
    let services = services.into_iter().filter_map(|service| {
        let name = service.spec.as_ref()?.name.clone();
        let [cpu, memory] = usage(service.usage);
        let tasks = format!("{}/{}", service.ready().min(service.desired), service.desired);
        let cells = vec![name.clone(), cpu, memory, tasks, service.status().to_string()];
        Some(Entry { cells, opens: Some(Page::Rollout(name)), ..Entry::default() })
    });
    sheet.table(&["Service", "CPU", "Memory", "Tasks", "State"], services.collect());
}
