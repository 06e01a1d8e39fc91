"""The files of `examples/prometheus`, and promtool to evaluate their rules."""

import itertools
import json
import re
import subprocess

from tests.doors.test_clients import program
from tests.house.project import ROOT

FOLDER = ROOT / "examples" / "prometheus"
RULES, CONFIG = ((FOLDER / it).read_text() for it in ("alerts.yml", "prometheus.yml"))
ALERTS = re.findall(r"- alert: (\w+)", RULES)
STEP = 15  # seconds between scrapes, and between evaluations
SECONDS = {"s": 1, "m": 60, "h": 3600}


def shortened(text, faster):
    """Divide each duration in the rules or the configuration, for tests with a real Prometheus."""

    def shorter(found):
        return f"{int(found[1]) * SECONDS[found[2]] * 1000 // faster}ms"

    return re.sub(r"\b(\d+)([smh])\b", shorter, text)


def promtool(file):
    argv = [program("promtool", "prometheus"), "test", "rules", file]
    # It only computes, for seconds of CPU time, so the timeout of the whole test bounds it.
    ran = subprocess.run(argv, capture_output=True, text=True, check=False)

    assert ran.returncode == 0, ran.stdout + ran.stderr


def evaluate(directory, inputs, expectations, sample_seconds=STEP):
    """Run the shipped rules on these series, and require the expected results of queries."""
    step, interval = f"{STEP}s", f"{sample_seconds}s"
    test = {"interval": interval, "input_series": inputs, "promql_expr_test": expectations}
    file = {"rule_files": [f"{FOLDER}/alerts.yml"], "evaluation_interval": step, "tests": [test]}
    (directory / "test.yml").write_text(json.dumps(file))
    promtool(directory / "test.yml")


def selector(labels):
    return "{" + ",".join(f'{name}="{value}"' for name, value in labels.items()) + "}"


def series(metric, labels, samples):
    """Return a series with one sample for each `STEP`. None: that scrape lacks the series."""
    words = [
        f"{it:g}" if it is not None else "_" if before is None else "stale"
        for before, it in itertools.pairwise([None, *samples])
    ]
    return {"series": metric + selector(labels), "values": " ".join(words)}


def expectation(query, second, results):
    """Expect that a query returns exactly these sets of labels, each with the value 1."""
    samples = [{"labels": selector(it), "value": 1} for it in results]
    return {"expr": query, "eval_time": f"{second}s", "exp_samples": samples}
