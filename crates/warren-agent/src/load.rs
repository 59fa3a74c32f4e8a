//! The machine's CPU and memory usage.

use std::fs;
use std::time::Instant;
use warren_core::observed::Usage;
use warren_core::units::{Bytes, MilliCpu};

/// Reads the machine's load. CPU usage is averaged since the previous reading.
#[derive(Debug, Default)]
pub(crate) struct LoadMeter {
    last: Option<CpuReading>,
}

/// The cumulative time that the CPUs had been busy at some instant.
#[derive(Debug)]
struct CpuReading {
    at: Instant,
    busy_ms: u64,
}

/// One clock tick of `/proc/stat` in milliseconds. Linux reports 100 ticks a second on every
/// architecture.
const TICK_MS: u64 = 10;

impl LoadMeter {
    /// The CPU in use since the last reading, and the memory in use now.
    pub(crate) fn read(&mut self) -> Usage {
        let text = |path| fs::read_to_string(path).unwrap_or_default();
        let busy_ms = busy_ticks(&text("/proc/stat")) * TICK_MS;
        let now = Instant::now();
        let previous = self.last.replace(CpuReading { at: now, busy_ms });

        // An unreadable file yields zero, which is reported as unknown.
        let cpu = match previous {
            Some(previous) if busy_ms > 0 => {
                let elapsed_ms = now.duration_since(previous.at).as_millis().max(1);
                let used = u128::from(busy_ms.saturating_sub(previous.busy_ms)) * 1000 / elapsed_ms;
                Some(MilliCpu(u32::try_from(used).unwrap_or(u32::MAX)))
            }
            Some(_) | None => None,
        };
        let memory = used_memory(&text("/proc/meminfo"));
        Usage { cpu, memory: (memory.0 > 0).then_some(memory) }
    }
}

/// The ticks that CPUs spent in neither idle nor iowait.
fn busy_ticks(stat: &str) -> u64 {
    let fields = stat.lines().next().unwrap_or_default().split_ascii_whitespace().skip(1);
    // user nice system idle iowait irq softirq steal; guest time is in user already.
    let counts = fields.take(8).map(|field| field.parse::<u64>().unwrap_or(0));
    counts.enumerate().filter(|(i, _)| !matches!(i, 3 | 4)).map(|(_, count)| count).sum()
}

fn used_memory(meminfo: &str) -> Bytes {
    let kib = |name: &str| {
        let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_ascii_whitespace().nth(1)?.parse::<u64>().ok()
    };
    match (kib("MemTotal"), kib("MemAvailable")) {
        (Some(total), Some(available)) => Bytes(total.saturating_sub(available) * 1024),
        _ => Bytes(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_and_meminfo_are_parsed() {
        let stat = "cpu  100 20 30 4000 500 6 7 8 90 0\ncpu0 1 2 3\n";
        assert_eq!(busy_ticks(stat), 171);
        let meminfo = "MemTotal:       1000 kB\nMemFree: 1 kB\nMemAvailable:    400 kB\n";
        assert_eq!(used_memory(meminfo), Bytes(600 * 1024));
        assert_eq!((busy_ticks(""), used_memory("")), (0, Bytes(0)));
    }
}
