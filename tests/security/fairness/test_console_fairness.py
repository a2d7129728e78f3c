"""Tests that a request through the console takes turns as its project's own requests do."""

from __future__ import annotations

from pathlib import Path

import pytest

from core.api import app
from core.fair_lock import REQUESTER
from tests.access.tenants import Tenants
from tests.support.services.console_harness import ConsoleUser


def test_console_calls_are_charged_to_their_project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness, requesters = Tenants(tmp_path), []
    try:
        project_id = harness.create("project")
        token = harness.user(project_id)[1]
        respond = app.respond

        def record_requester(*arguments):
            requesters.append(REQUESTER.get())
            return respond(*arguments)

        monkeypatch.setattr(app, "respond", record_requester)
        monkeypatch.setattr(app, "current_meter", object)  # As in the real API process.
        browser = ConsoleUser(harness, "nobody", "wrong")
        browser.token = token
        assert browser.get("/console/volumes").status == 200
        assert "" not in requesters
        assert requesters[-1] == project_id
    finally:
        harness.close()
