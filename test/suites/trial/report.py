"""Writes results.md, with Warren's and Compose's figures side by side."""

import collections
import json
import os
import statistics

from case import RELEASES

TOOLS = {"warren": "Warren", "compose": "Compose"}
LEGEND = """*Harm* is how many of the visitor's requests failed from the command until things settled, at one
per second, and the longest that one waited. **Person needed** means that the site was still broken at the end.
Its requests would go on failing, so their number only says how long the trial watched."""


def write(work):
    """Reports all finished cases of both tools."""
    lines = [LEGEND, ""]
    for title, prefix in (("Bad releases", "b"), ("Healthy releases", "h")):
        runs = read_runs(work, prefix)
        if runs:
            lines += [f"## {title}", "", *summary_table(runs), "", *case_table(runs), ""]
    (work / "results.md").write_text("\n".join(lines))


def cells(result):
    """A case's outcome, harm and data under one tool."""
    if "requests" not in result:
        return [result.get("outcome", ""), "", ""]

    harm = f"{result['failed']} of {result['requests']} failed, {result['longest wait']}s"
    if result["person needed"]:
        harm += ", **person needed**"
    return [f"{result['outcome']}, {result['seconds']}s", harm, result["data"]]


def read_runs(work, prefix):
    """The results by tool and case. A tool that has none is left out."""
    runs = {}
    for tool, title in TOOLS.items():
        files = sorted(work.glob(f"cases/{tool}/{prefix}*/result.json"))
        if files:
            runs[title] = {file.parent.name: json.loads(file.read_text()) for file in files}
    return runs


def summary_table(runs):
    """A column for each tool. Harm is only added up over cases that all tools finished, so that
    it's comparable.
    """
    finished = [
        {name for name, result in run.items() if "requests" in result} for run in runs.values()
    ]
    common = set.intersection(*finished)
    unaided = {
        name for name in common if not any(run[name]["person needed"] for run in runs.values())
    }

    columns = [summary(run, common, unaided) for run in runs.values()]
    rows = [[label, *(column[label] for column in columns)] for label in columns[0]]
    return table(["", *runs], rows)


def summary(run, common, unaided):
    """One tool's totals, by label."""
    outcomes = collections.Counter(result["outcome"] for result in run.values())
    totals = {
        "Outcomes": "; ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common())
    }

    if common:
        results = [run[name] for name in common]
        mean_load = statistics.mean(result["mean load"] for result in results)
        peak_load = max(result["peak load"] for result in results)
        watches = {result["watch option"] for result in results}
        totals["Person needed"] = (
            f"{sum(result['person needed'] for result in results)} of {len(results)}"
        )
        totals[f"Load average on {os.cpu_count()} cores"] = (
            f"mean {mean_load:.1f}, peak {peak_load}"
        )
        totals["`--watch`"] = ", ".join(
            sorted("not set" if watch is None else f"{watch}s" for watch in watches)
        )

    if unaided:
        scope = f"in cases where no tool needed a person ({len(unaided)})"
        totals[f"Failed requests, {scope}"] = sum(run[name]["failed"] for name in unaided)
        totals["Longest wait, in the same cases"] = (
            f"{max(run[name]['longest wait'] for name in unaided)}s"
        )
    return totals


def case_table(runs):
    """A row for each case that any tool has run."""
    header = ["Id", "App", "Release"]
    for title in runs:
        header += [f"{title}: outcome, deploy time", f"{title}: harm", f"{title}: data"]

    rows = []
    for name in sorted(set().union(*runs.values())):
        row = [name, RELEASES[name]["app"], RELEASES[name]["what"]]
        for run in runs.values():
            row += cells(run.get(name, {}))
        rows.append(row)
    return table(header, rows)


def table(header, rows):
    """The lines of a Markdown table."""
    return [f"| {' | '.join(map(str, row))} |" for row in (header, ["---"] * len(header), *rows)]
