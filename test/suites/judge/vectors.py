#!/usr/bin/env python3
"""Golden vectors of the judge: small inputs, and the numbers that the judge must get from them.

    python3 test/suites/judge/vectors.py > crates/warren-core/src/analysis/judge/vectors.json

This is a second implementation of what docs/reference/statistics.md describes, in plain Python
without libraries. The tests
of crates/warren-core/src/judge compare the Rust code with it. It takes a few seconds."""

import json
import math
import random

PSI = (2.0, 4.0, 10.0, 50.0)  # bets: the new version is so many times worse than allowed
KAPPA = 10.0  # the cap of a vote, as a multiple of what is allowed
TAU = 600.0  # seconds; the pace at which the reserve is staked
LADDER = (2, 4, 8, 16, 32)  # seconds; the lengths of blocks to choose from
CELL = 2  # seconds; blocks consist of whole cells
QUANTILES = (0.5, 0.95, 0.99)
ERRORS = dict(ratio=1.2, delta=0.001)
LATENCY = dict(ratio=1.0, delta=0.0)


# ---------------------------------------------------------------- votes and evidence


def bets(y, mu):
    return [(1.0 + (p - 1.0) * y) / (1.0 + (p - 1.0) * mu) for p in PSI]


def vote(proxies, ratio, delta):
    """The vote of one group in one block. Each proxy: (xc, nc, xs, ns), with x bad ones of n
    requests, c for the new tasks
    and s for the stable ones."""
    x = k = m = 0.0
    for xc, nc, xs, ns in proxies:
        if nc > 0 and ns > 0:
            s = ratio * nc / (ratio * nc + ns)
            x, k, m = x + xc, k + xc + xs, m + s * (xc + xs) + (1.0 - s) * delta * nc
    cap = max(1.0, min(KAPPA * m, k))
    return bets(min(x, cap) / cap, m / cap)


def past_vote(x, n, limit):
    """The vote when no stable task is left: x bad ones of n requests, against a limit from the
    past.
    """
    if n <= 0:
        return [1.0] * len(PSI)
    cap = min(1.0, KAPPA * limit)
    return bets(min(x / n, cap) / cap, limit / cap)


def limit(worst, average, requests):
    return min(
        max(worst, 0.005, min(10 / requests, 0.05), average + 4 * (average / requests) ** 0.5),
        max(0.2, 2 * average),
    )


class Evidence:
    def __init__(self, experts):
        self.t, self.reserve, self.s = 0.0, 1.0, [0.0] * experts
        self.stake(0.5)

    def stake(self, share):
        self.s = [s + share * self.reserve / len(self.s) for s in self.s]
        self.reserve *= 1.0 - share

    def block(self, groups, seconds):
        for votes in groups:
            self.s = [min(s * e, 1e60) for s, e in zip(self.s, votes)]
        total = sum(self.s) + self.reserve
        self.t += seconds
        self.stake(seconds / (TAU + self.t))
        return total


# ---------------------------------------------------------------- groups, latency, length of blocks


def sums(counts, tasks):
    """(x, n) of some tasks together."""
    return tuple(sum(counts[task][i] for task in tasks) for i in (0, 1))


def groups_of(new, stable):
    """New task i and stable task i run on node i. Each new task against the stable one of its node
    and an equal part of
    the others, and against the one of its node only."""
    k = len(new)
    everywhere = [new[i] + sums(stable, range(i, len(stable), k)) for i in range(k)]
    return everywhere, [new[i] + stable[i] for i in range(k)]


def threshold(past, quantile):
    """The first bucket up to which `quantile` of the past requests lie."""
    below = 0.0
    for bucket, count in enumerate(past):
        below += count
        if below >= quantile * sum(past):
            return bucket


def slow(histogram, bucket):
    return sum(histogram[bucket + 1 :])


def block_seconds(at_least, weight, new_tasks, requests_per_second):
    expected = weight * requests_per_second / new_tasks
    return float(max(1, math.ceil(max(at_least, 2 / expected) - 1e-9)))


def worst(cells, at_least, tolerance):
    """The most evidence that there ever was against each stable task, taken for a new one among the
    others.
    """
    tasks = len(cells[0])
    requests = sum(n for cell in cells for _, n in cell)
    seconds = block_seconds(at_least, 1 / tasks, 1, requests / (len(cells) * CELL))
    size = math.ceil(seconds / CELL)
    found = []
    for task in range(tasks):
        evidence, most = Evidence(len(PSI)), 0.0
        for start in range(0, len(cells), size):
            block = cells[start : start + size]
            own = sums([cell[task] for cell in block], range(len(block)))
            both = sums([pair for cell in block for pair in cell], range(len(block) * tasks))
            others = (both[0] - own[0], both[1] - own[1])
            most = max(
                most, evidence.block([vote([own + others], **tolerance)], float(len(block) * CELL))
            )
        found.append(most)
    return found


def ladder(cells):
    table = [worst(cells, at_least, ERRORS) for at_least in LADDER]
    last = table[-1]
    outlier = last.index(max(last)) if max(last) >= 10.0 else None
    for at_least, row in zip(LADDER[:-1], table):
        if max(e for task, e in enumerate(row) if task != outlier) < 10.0:
            return dict(seconds=at_least, outlier=outlier, worst=table)
    return dict(seconds=LADDER[-1], outlier=outlier, worst=table)


# ---------------------------------------------------------------- cases


def binomial(rng, n, p):
    return sum(rng.random() < p for _ in range(n))


def vote_cases():
    names = ("xc", "nc", "xs", "ns", "ratio", "delta")
    cases = [
        (0, 50, 0, 950, 1, 0),
        (1, 50, 0, 950, 1, 0),
        (1, 50, 0, 950, 1.2, 0.001),
        (0, 50, 1, 950, 1.2, 0.001),
        (3, 50, 1, 950, 1.2, 0.001),
        (25, 50, 1, 950, 1.2, 0.001),
        (50, 50, 0, 950, 1.2, 0.001),
        (1, 1, 0, 19, 1.2, 0.001),
        (1, 1, 0, 1, 1.2, 0.001),
        (0, 1, 19, 19, 1.2, 0.001),
        (10, 100, 190, 1900, 1, 0),
        (14, 100, 190, 1900, 1, 0),
        (100, 1000, 1900, 19000, 1, 0),
        (1000, 1000, 19000, 19000, 1, 0),
        (0, 0, 5, 900, 1.2, 0.001),
        (5, 50, 0, 0, 1.2, 0.001),
        (0, 0, 0, 0, 1.2, 0.001),
        (2, 250, 1, 750, 1.2, 0.001),
        (40, 500, 3, 500, 1.2, 0.001),
        (7, 900, 0, 100, 1.2, 0.001),
        (60, 100000, 100, 1900000, 1.2, 0.001),
        (1, 3, 0, 2, 1.5, 0.01),
        (500, 1000, 9000, 19000, 1, 0),
        (1, 50, 0, 950, 1, 0.05),
    ]
    for case in cases:
        yield dict(fn="vote", input=dict(zip(names, case)), output=vote([case[:4]], *case[4:]))
    for proxies in (
        [(3, 50, 1, 950)],
        [(3, 40, 0, 400), (0, 30, 6, 70)],
        [(1, 5, 0, 0), (2, 20, 1, 380)],
    ):
        yield dict(
            fn="vote_of_proxies",
            input=dict(proxies=proxies, **ERRORS),
            output=vote(proxies, **ERRORS),
        )


def past_cases():
    for x, n, most in (
        (50, 100, 0.02),
        (0, 100, 0.02),
        (1, 2, 0.05),
        (30, 100, 0.3),
        (5, 100, 0.02),
        (0, 0, 0.02),
    ):
        yield dict(fn="past_vote", input=dict(x=x, n=n, limit=most), output=past_vote(x, n, most))
    for worst_share, average, n in (
        (0.004, 0.001, 9000),
        (0.004, 0.001, 400),
        (0.5, 0.01, 50),
        (0.6, 0.3, 9000),
    ):
        given = dict(worst=worst_share, average=average, requests=n)
        yield dict(fn="limit", input=given, output=limit(worst_share, average, n))


def evidence_cases():
    def block(groups, seconds=2.0, **more):
        return dict(seconds=seconds, groups=groups, **more)

    cases = {
        "quiet": [block([[0, 100, 0, 1900]])] * 6,
        "half of the canary fails": [block([[50, 100, 2, 1900]])] * 5,
        "both arms fail alike": [block([[50, 100, 950, 1900]])] * 5,
        "one retry loop of 4 s in the canary": [
            block([group])
            for group in (
                [0, 100, 1, 1900],
                [4, 100, 0, 1900],
                [5, 100, 0, 1900],
                [0, 100, 2, 1900],
                [0, 100, 0, 1900],
            )
        ],
        "three canary tasks, 25 %": [block([[8, 166, 0, 500], [9, 166, 1, 500], [7, 166, 0, 500]])]
        * 4,
        "late: 5 quiet minutes, then bad": [block([[0, 3000, 57, 57000]], 60.0)] * 5
        + [block([[5, 100, 2, 1900]])] * 8,
        "split changes, a task joins": [
            block([[0, 100, 2, 1900]]),
            block([[0, 166, 1, 500], [1, 166, 0, 500], [0, 166, 0, 500]], split_changed=True),
            block([[3, 166, 0, 500], [4, 166, 0, 500], [2, 166, 1, 500]]),
        ],
        "sparse: 1 rps, blocks of 40 s": [
            block([group], 40.0)
            for group in ([1, 2, 0, 38], [0, 1, 0, 41], [2, 3, 0, 35], [1, 1, 0, 37], [2, 2, 0, 40])
        ],
    }
    for name, blocks in cases.items():
        evidence, output = Evidence(len(PSI)), []
        for given in blocks:
            if given.get("split_changed"):
                evidence.stake(0.25)
            output.append(
                evidence.block(
                    [vote([group], **ERRORS) for group in given["groups"]], given["seconds"]
                )
            )
        yield dict(fn="evidence", name=name, input=dict(blocks=blocks, **ERRORS), output=output)


def slow_cases():
    stable = [0, 3, 10, 40, 120, 260, 240, 160, 90, 40, 20, 10, 4, 2, 1]
    canary = [0, 0, 1, 3, 9, 20, 30, 25, 16, 10, 6, 4, 2, 1, 1]
    for quantile, tolerance in ((0.5, 1), (0.95, 1), (0.99, 2), (0.95, 0)):
        i = threshold(stable, quantile)
        given = dict(
            stable_past=stable,
            quantile=quantile,
            tolerance_buckets=tolerance,
            canary=canary,
            stable=stable,
        )
        output = dict(
            threshold_bucket=i,
            xc=slow(canary, i + tolerance),
            nc=sum(canary),
            xs=slow(stable, i),
            ns=sum(stable),
        )
        yield dict(fn="slow_counts", input=given, output=output)


def length_cases():
    for at_least, weight, tasks, rate in (
        (2, 0.05, 1, 1000),
        (2, 0.05, 1, 1),
        (2, 0.25, 3, 10),
        (8, 0.5, 5, 100),
    ):
        given = dict(ladder=at_least, weight=weight, canary_tasks=tasks, requests_per_second=rate)
        yield dict(
            fn="block_seconds", input=given, output=block_seconds(at_least, weight, tasks, rate)
        )


def decision_cases():
    """Ten stable tasks on ten nodes, and some new ones on the first of them. Blocks of 2 s."""
    bad_node = [0.05] + [0.001] * 9
    cases = (
        ("one bad canary task", 1, [0.5], [0.001] * 10),
        ("three bad canary tasks", 3, [0.05] * 3, [0.001] * 10),
        ("a good canary task on a bad node", 1, [0.05], bad_node),
        ("three good canary tasks, one on a bad node", 3, [0.05, 0.001, 0.001], bad_node),
    )
    for seed, (name, _, bad_new, bad_stable) in enumerate(cases):
        rng = random.Random(seed)
        whole, own, blocks, output = Evidence(4), Evidence(4), [], []
        for _ in range(12):
            new = [(binomial(rng, 50, p), 50) for p in bad_new]
            stable = [(binomial(rng, 90, p), 90) for p in bad_stable]
            everywhere, own_nodes = groups_of(new, stable)
            m = whole.block([vote([group], **ERRORS) for group in everywhere], 2.0)
            h = own.block([vote([group], **ERRORS) for group in own_nodes], 2.0)
            blocks.append(dict(new=new, stable=stable))
            output.append([m, h, m >= 200.0 and h >= 10.0])
        yield dict(fn="decision", name=name, input=dict(blocks=blocks), output=output)


def latency_cases():
    """One new task and two stable ones on other nodes; histograms of 24 buckets. Blocks of 2 s."""
    for seed, (name, shift) in enumerate(
        (("as fast", 0), ("one bucket slower", 1), ("a third slower", 3))
    ):
        rng = random.Random(seed)

        def histogram(requests, shift=0, rng=rng):
            counts = [0] * 24
            for _ in range(requests):
                counts[min(23, max(0, round(rng.gauss(9, 2.5))) + shift)] += 1
            return counts

        seed_counts = histogram(2000)
        past, evidence, blocks, output = seed_counts, Evidence(12), [], []
        for _ in range(12):
            new, stable = histogram(60, shift), [histogram(150), histogram(150)]
            both = [a + b for a, b in zip(*stable)]
            buckets = [threshold(past, quantile) for quantile in QUANTILES]
            votes = [
                e
                for bucket in buckets
                for e in vote(
                    [(slow(new, bucket + 1), sum(new), slow(both, bucket), sum(both))], **LATENCY
                )
            ]
            blocks.append(dict(new=new, stable=stable))
            output.append([buckets, evidence.block([votes], 2.0)])
            past = [0.5 ** (CELL / 300) * old + count for old, count in zip(past, both)]
        yield dict(
            fn="latency", name=name, input=dict(past=seed_counts, blocks=blocks), output=output
        )


def ladder_cases():
    """30 minutes of a few stable tasks. Bad requests: (cell, task, count)."""
    rng = random.Random(7)
    scattered = [(cell, task, 1) for cell in range(900) for task in range(5) if rng.random() < 0.02]
    stall = [(cell, 2, 15) for cell in range(40, 46)]
    cases = (
        ("calm", 20, scattered),
        ("one task stalls for 12 s", 20, scattered + stall),
        (
            "one task stalls for 12 s, another is an outlier",
            20,
            scattered + stall + [(cell, 4, 2) for cell in range(0, 900, 2)],
        ),
        (
            "retry loops of 20 s",
            20,
            [(cell, cell // 90 % 5, 3) for cell in range(900) if cell % 90 < 10],
        ),
        ("few requests", 1, [(cell, cell // 35 % 5, 1) for cell in range(0, 900, 35)]),
    )
    for name, requests, bad in cases:
        cells = [[[0, requests] for _ in range(5)] for _ in range(900)]
        for cell, task, count in bad:
            cells[cell][task][0] += count
        given = dict(cells=900, tasks=5, requests=requests, bad=bad)
        yield dict(fn="ladder", name=name, input=given, output=ladder(cells))


ABOUT = (
    "Golden vectors of the judge, written by test/suites/judge/vectors.py. Tolerance: 1e-12, relative. x: bad requests, n: all "
    "requests, c: new tasks, s: stable tasks."
)

if __name__ == "__main__":
    makers = (
        vote_cases,
        past_cases,
        evidence_cases,
        slow_cases,
        length_cases,
        decision_cases,
        latency_cases,
        ladder_cases,
    )
    lines = [json.dumps(vector) for maker in makers for vector in maker()]
    print('{"about": %s, "vectors": [\n%s\n]}' % (json.dumps(ABOUT), ",\n".join(lines)))
