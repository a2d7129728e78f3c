"""The alert rules, the Grafana dashboard and the guide agree with the declared metrics."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

from core.observability.metric_catalog import METRICS

ROOT = Path(__file__).parents[4]
FILES = ROOT / "deploy" / "monitoring"
GUIDE = ROOT / "docs" / "operations" / "monitoring.md"


@pytest.mark.parametrize("path", [FILES / "alerts.yml", FILES / "grafana-dashboard.json", GUIDE])
def test_only_declared_metrics_are_used(path: Path) -> None:
    names = re.findall(r"\bringstack_\w+", path.read_text())
    assert {re.sub("_(bucket|count|sum)$", "", name) for name in names} - METRICS.keys() == set()


def test_each_alert_has_a_remedy_a_test_and_a_section_in_the_guide() -> None:
    [group] = yaml.safe_load((FILES / "alerts.yml").read_text())["groups"]
    names = [rule["alert"] for rule in group["rules"]]
    assert all(rule["annotations"].keys() == {"summary", "remedy"} for rule in group["rules"])
    tests = yaml.safe_load((FILES / "alerts.test.yml").read_text())["tests"]
    assert [test["name"] for test in tests] == names
    assert re.findall(r"(?m)^### (\w+)$", GUIDE.read_text()) == names
