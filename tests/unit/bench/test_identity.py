"""Tests of the identity benchmark's requests, counters and report."""

from __future__ import annotations

import json

from bench.identity import Account, Figure, Report, login_body, measure_offline, show
from core.real import RealEnv

ACCOUNT = Account("ringstack", "http://127.0.0.1:1/identity", "me", "pw", "mine", [])


def test_login_body_is_project_scoped() -> None:
    auth = json.loads(login_body(ACCOUNT))["auth"]
    assert auth["identity"]["password"]["user"]["password"] == "pw"
    assert auth["scope"]["project"]["name"] == "mine"


def test_offline_verification_counts_each_token() -> None:
    """Both new and cached tokens are verified without errors."""
    new, cached = measure_offline(RealEnv(), 200)
    assert new.rate > 0
    assert cached.rate > 0
    assert new.errors == cached.errors == 0


def test_report_compares_with_peer(capsys) -> None:
    """The report is available as a table and as JSON, and includes the ratio."""
    figures = [
        Figure("ringstack", "validation", 500.0, 1.0, 2.0, 0, 1.0),
        Figure("Keystone", "validation", 20.0, 1.0, 2.0, 1, 1.0),
    ]
    report = Report(figures, {"ringstack": 2**20})
    assert report.ratio("validation", "Keystone") == 25
    assert report.ratio("log-in", "Keystone") is None
    assert report.errors == 1
    assert json.loads(json.dumps(report.to_json()))["figures"][0]["rate"] == 500.0
    show(report)
    assert "25.0 times Keystone's" in capsys.readouterr().out
