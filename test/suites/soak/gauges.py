"""Checks that what Warren uses levels off."""

import collections
import statistics

# `script` prints the value on a server. It may grow by `slack` between the second and the last
# third of a soak, as it does when tasks or the leadership move there.
Gauge = collections.namedtuple("Gauge", "script slack")

# The node and its data plane. The node's other children, such as nft, may exit before they're read.
PROCESSES = "for pid in $(systemctl show --value --property MainPID warren) $(pgrep --full '^warren __data-plane')"

# A slot has a task and its predecessor, and a job (slot 0) up to 12 runs. Counting those would
# mistake a release with more replicas for a leak.
SURPLUS_CONTAINERS = """docker ps --all --format '{{.Names}}' | sed -E 's/-t[0-9]+$/ task/' | sort | uniq --count | awk '
    { kept = 0 }
    / task$/ { kept = 2 }
    /-0 task$/ { kept = 12 }
    $1 > kept { sum += $1 - kept }
    END { print sum + 0 }'"""

# These start afresh with a server, so they're read on the one that's never restarted.
OF_VETERAN = {
    "memory (MiB)": Gauge(
        f"{PROCESSES}; do cat /proc/$pid/status; done | awk '/^RssAnon/ {{ sum += $2 }} "
        "END { print int(sum / 1024) }'",
        16,
    ),
    "descriptors": Gauge(f"{PROCESSES}; do ls /proc/$pid/fd; done | wc --lines", 25),
    "data directory (MiB)": Gauge("du --summarize --block-size 1M /var/lib/warren | cut -f 1", 32),
}
# These move with the tasks, so they're added up over all servers.
OF_CLUSTER = {
    "firewall rules": Gauge("{ nft --terse list ruleset; iptables-save; } | wc --lines", 30),
    "surplus containers": Gauge(SURPLUS_CONTAINERS, 2),
    "images": Gauge("docker images --quiet | wc --lines", 6),
    "Docker volumes": Gauge("docker volume ls --quiet | wc --lines", 8),
    "Docker without volumes (MiB)": Gauge(
        "cd /var/lib/docker; du --summarize --one-file-system --block-size 1M --exclude ./volumes . | cut -f 1",
        400,
    ),
}
# With fewer readings, a third is too short for a median.
READINGS_MIN = 12


def measure(machine, gauge):
    """Ignores warnings, such as those about a file that vanished meanwhile."""
    return int(machine.run(f"exec 2>/dev/null; {gauge.script}"))


class Gauges:
    """Takes readings while the cluster is at rest."""

    def __init__(self, cluster, veteran):
        self.cluster = cluster
        self.veteran = veteran
        self.readings = collections.defaultdict(list)

    def read(self):
        for name, gauge in OF_VETERAN.items():
            self.readings[name].append(measure(self.veteran, gauge))
        for name, gauge in OF_CLUSTER.items():
            self.readings[name].append(
                sum(measure(machine, gauge) for machine in self.cluster.machines)
            )
        self.cluster.log(
            "gauges", ", ".join(f"{name} {values[-1]}" for name, values in self.readings.items())
        )

    def thirds(self):
        """Each gauge's median in each third of the soak. Empty if that was too short."""
        medians = {}
        for name, values in self.readings.items():
            if len(values) >= READINGS_MIN:
                third = len(values) // 3
                parts = (values[:third], values[third:-third], values[-third:])
                medians[name] = [statistics.median_low(part) for part in parts]
        return medians

    def growing(self):
        """The gauges that haven't levelled off. The first third is left for caches and histories to
        fill.
        """
        gauges = OF_VETERAN | OF_CLUSTER
        return [
            name
            for name, (_, middle, last) in self.thirds().items()
            if last > middle + gauges[name].slack
        ]
