#!/usr/bin/env python3
"""Simulated traffic for `bench judge-tables`, which starts this program and lets the judge that
ships read its output.

    python3 test/suites/judge/traffic.py TABLE ROLLOUTS HISTORY PART PARTS

Writes the rows of a table in tables.txt: the row PART, counted from 0, and then every PARTS-th one.
HISTORY is the time before each rollout in seconds. Needs numpy and scipy.

A row starts with a line of JSON. Then follow ROLLOUTS records of 16-bit numbers, little-endian:

- when Flagger, Argo Rollouts and Kayenta would roll back, in seconds, or 0 if they would not
- the requests before the rollout, for each cell of 2 s and each stable task
- the requests during the rollout, for each cell and each task. The new tasks come first.

For errors, the requests to a task are two numbers: the failed ones, and all. For latency, they are
60 numbers: the requests in each bucket.

simulate.py has the traffic of the design and the rules of the other tools. The design did not know
these two models:

- campaign: the load follows the time of day, and twice in 30 minutes, a campaign multiplies it
  within a second. All tasks use the same database. It becomes slower under load, and when it is
  full, requests fail.
- retries: requests fail because of the data of single users, whichever version they reach. Their
  clients try again
  after 1, 2, 4, 8 and 16 s, and each request can reach another task. Nothing else fails."""

import json
import signal
import sys
from pathlib import Path

import numpy as np

sys.dont_write_bytecode = True  # Nothing is written into the source tree.
import simulate
from simulate import H as STABLE, T as SECONDS

CELL = 2  # seconds
CELLS = SECONDS // CELL
ERRORS = 0.001  # the share of requests to the stable version that fail
CHUNK = {
    "errors": 100,
    "latency": 20,
}  # rollouts that are simulated together; more need more memory
LIMIT = {
    "errors": 0.01,
    "latency": 200.0,
}  # of Flagger and Argo Rollouts: the error rate, and the p95 in ms
# The names in simulate.py.
SCENARIOS = {
    "errors": {"calm": "plain", "bursty": "mix", "bad-node": "badhost"},
    "latency": {"calm": "plain", "bursty": "bursty", "bad-node": "badhost"},
}


def new_tasks(share):
    return int(simulate.ntasks(np.array([share]))[0]) if share else 0


def shares(share):
    """The part of the requests that each task gets. The new tasks come first."""
    new = new_tasks(share)
    return np.r_[np.full(new, share / max(new, 1)), np.full(STABLE, (1 - share) / STABLE)]


# ---------------------------------------------------------------- the two models


def campaign(rng, runs, rate):
    """The requests in each second, and the load of the database: 1 if it is full."""
    second = np.arange(SECONDS)
    load = 1 + 0.6 * np.sin(2 * np.pi * (second / 86400 + rng.random((runs, 1))))
    for _ in range(2):
        age = second - rng.integers(0, SECONDS, (runs, 1))
        peak, fades = rng.uniform(3, 10, (runs, 1)), rng.uniform(30, 300, (runs, 1))
        load += (age >= 0) * peak * np.exp(-np.maximum(age, 0) / fades)
    return rate * load, load / 4


def errors_of_campaign(rng, runs, share, rate):
    requests, load = campaign(rng, runs, rate)
    every = rng.poisson(requests[..., None] * shares(share))
    fails = np.maximum(ERRORS, 1 - 1 / np.maximum(load, 1))
    return rng.binomial(every, fails[..., None]), every


def latency_of_campaign(rng, runs, slower, share, rate):
    requests, load = (each[:, ::CELL] for each in campaign(rng, runs, rate))
    # As in a queue. The factor is 1 at normal load, and 7.5 at most.
    factor = 0.75 / (1 - np.minimum(load, 0.9))
    new = simulate.probs("logn", slower * factor)[:, :, None].repeat(new_tasks(share), 2)
    stable = simulate.probs("logn", factor)[:, :, None].repeat(STABLE, 2)
    to_task = CELL * requests[..., None] * shares(share)
    return rng.poisson(to_task[..., None] * np.concatenate([new, stable], 2))


def errors_of_retries(rng, runs, share, rate):
    after = np.cumsum([0, 1, 2, 4, 8, 16])
    # Some users had their first error before the rollout.
    users = rng.poisson(rate * ERRORS / len(after), (runs, after[-1] + SECONDS))
    failed = sum(users[:, after[-1] - delay :][:, :SECONDS] for delay in after)
    bad = rng.multinomial(failed, shares(share))
    return bad, bad + rng.poisson(rate * shares(share), bad.shape)


OWN = {"campaign": errors_of_campaign, "retries": errors_of_retries}

# ---------------------------------------------------------------- rollouts


def errors(rng, runs, traffic, fault, share, rate):
    """The failed requests and all requests: runs x seconds x tasks x 2. Without a share, there are
    no new tasks.
    """
    if traffic in OWN:
        bad, every = OWN[traffic](rng, runs, share, rate)
        new = np.s_[..., : new_tasks(share)]
        bad[new] += rng.binomial(every[new] - bad[new], (fault or 0) / 100)
        return np.stack([bad, every], 3)
    found = simulate.sim(
        rng,
        runs,
        rate,
        simulate.const(share),
        pc=fault and fault / 100,
        scen=SCENARIOS["errors"][traffic],
        stable_only=not share,
    )
    sides = "cs" if share else "s"
    return np.stack([np.concatenate([found[what + side] for side in sides], 2) for what in "xn"], 3)


def latency(rng, runs, traffic, fault, share, rate):
    """The requests in each bucket: runs x cells x tasks x buckets."""
    slower = fault or 1
    if traffic == "campaign":
        return latency_of_campaign(rng, runs, slower, share, rate)
    found = simulate.simlat(
        rng,
        runs,
        rate,
        simulate.const(share),
        "logn",
        slower,
        SCENARIOS["latency"][traffic],
        not share,
    )
    return np.concatenate([found["hc"], found["hs"]], 2) if share else found["hs"]


def others(metric, new, stable):
    """When Flagger, Argo Rollouts and Kayenta roll back: runs x 3."""
    if metric == "errors":
        sides = dict(xc=new[..., 0], nc=new[..., 1], xs=stable[..., 0], ns=stable[..., 1])
        new, stable = simulate.minute_rate(sides)
    else:
        new, stable = simulate.minute_q(new), simulate.minute_q(stable)
    limit = LIMIT[metric]
    when = [simulate.flagger(new, limit), simulate.argo(new, limit), simulate.kayenta(new, stable)]
    return np.where(np.isfinite(when), when, 0).T


def records(rng, runs, history, metric, traffic, fault, share, rate):
    """The records of some rollouts. `history` is the number of cells before each."""
    simulated = {"errors": errors, "latency": latency}[metric]
    requests = simulated(rng, runs, traffic, fault, share, rate)
    when = others(metric, *np.split(requests, [new_tasks(share)], 2))
    # A simulation of 30 minutes is cut into the histories of several rollouts.
    pieces = CELLS // history
    before = simulated(rng, -(-runs // pieces), traffic, None, 0, rate)
    if metric == "errors":
        requests, before = simulate.blk(requests, CELL), simulate.blk(before, CELL)
    before = before[:, : pieces * history].reshape(-1, history, *before.shape[2:])[:runs]
    parts = np.concatenate([part.reshape(runs, -1) for part in (when, before, requests)], 1)
    assert parts.max() < 1 << 16, "a number needs more than 16 bits"
    return parts.astype("<u2").tobytes()


def main(table, *numbers):
    signal.signal(
        signal.SIGPIPE, signal.SIG_DFL
    )  # Ends without a traceback if nobody reads the rest.
    rollouts, history, part, parts = map(int, numbers)
    lines = Path(__file__).with_name("tables.txt").read_text().splitlines()
    rows = [line.split()[1:] for line in lines if line.startswith(table + " ")]
    usual = simulate.probs("logn", np.ones(1))[0].cumsum()
    # Which numbers of a task count bad requests: the first one, and the one after the last.
    bad_numbers = {"errors": (0, 1), "latency": (int(np.searchsorted(usual, 0.95)) + 1, len(usual))}
    for index in range(part, len(rows), parts):
        metric, traffic, *numbers = rows[index]
        numbers = [None if number in ("-", "none") else float(number) for number in numbers]
        fault, percent, rate, median, p90, found, bad = numbers
        share = percent / 100
        design = dict(
            rollouts=500 if table == "errors" else 300,
            median=median,
            p90=p90,
            found=found,
            bad=bad or 0,
        )
        row = dict(
            metric=metric.capitalize(),
            traffic=traffic,
            fault=fault,
            share=int(percent),
            rate=int(rate),
            new_tasks=new_tasks(share),
            bad=bad_numbers[metric],
            design=None if found is None else design,
        )
        sys.stdout.buffer.write(json.dumps(row).encode() + b"\n")
        # The number of parts does not change the traffic of a row.
        rng = np.random.default_rng([index, *table.encode()])
        for start in range(0, rollouts, CHUNK[metric]):
            runs = min(CHUNK[metric], rollouts - start)
            sys.stdout.buffer.write(
                records(rng, runs, history // CELL, metric, traffic, fault, share, rate)
            )
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
