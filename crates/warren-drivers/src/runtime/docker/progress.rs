//! Aggregates the engine's pull progress messages.

use crate::runtime::PullProgress;
use bollard::models::CreateImageInfo;
use std::collections::HashMap;

/// Maximum number of layers tracked per image. An image has at most 127.
const LAYERS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Layer {
    done: bool,
    fetched: u64,
    size: u64,
}

pub(super) fn record_step(layers: &mut HashMap<String, Layer>, step: CreateImageInfo) {
    let (Some(id), Some(status)) = (step.id, step.status) else { return };
    // Such messages name the image instead of a layer.
    if status.starts_with("Pulling from") || layers.len() >= LAYERS_MAX {
        return;
    }

    let layer = layers.entry(id).or_default();
    if matches!(status.as_str(), "Pull complete" | "Already exists") {
        layer.done = true;
        layer.fetched = layer.size;
    } else if status == "Downloading"
        && let Some(detail) = step.progress_detail
    {
        let number = |value: Option<i64>| value.and_then(|n| u64::try_from(n).ok());
        layer.fetched = number(detail.current).unwrap_or(layer.fetched);
        layer.size = number(detail.total).unwrap_or(layer.size);
    }
}

pub(super) fn total_progress(layers: &HashMap<String, Layer>) -> PullProgress {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    PullProgress {
        layers_done: count(layers.values().filter(|layer| layer.done).count()),
        layers: count(layers.len()),
        bytes_done: layers.values().map(|layer| layer.fetched).sum(),
        bytes: layers.values().map(|layer| layer.size).sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_layers_and_bytes() {
        let step = |id: &str, status: &str, detail: Option<(i64, i64)>| CreateImageInfo {
            id: Some(id.into()),
            status: Some(status.into()),
            progress_detail: detail.map(|(current, total)| bollard::models::ProgressDetail {
                current: Some(current),
                total: Some(total),
            }),
            ..Default::default()
        };
        let mut layers = HashMap::new();
        record_step(&mut layers, step("v1", "Pulling from web", None));
        record_step(&mut layers, step("a", "Pulling fs layer", None));
        record_step(&mut layers, step("b", "Downloading", Some((10, 40))));
        let wanted = PullProgress { layers_done: 0, layers: 2, bytes_done: 10, bytes: 40 };
        assert_eq!(total_progress(&layers), wanted);
        record_step(&mut layers, step("b", "Pull complete", None));
        record_step(&mut layers, step("a", "Already exists", None));
        let wanted = PullProgress { layers_done: 2, layers: 2, bytes_done: 40, bytes: 40 };
        assert_eq!(total_progress(&layers), wanted);
    }
}
