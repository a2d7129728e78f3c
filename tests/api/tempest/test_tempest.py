"""The complete `tempest.api.identity` conformance suite.

It uses a dedicated cloud, because its password tests need specific password rules. Known failures
are listed here with their reasons, as in docs/reference/conformance-identity.md. The run also fails
if a listed test passes.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import figures, tempest_run
from tests.support.running_cloud import RunningCloud

pytestmark = pytest.mark.long
SETTINGS = {
    "lockout_failure_attempts": 2,
    "lockout_duration_s": 5,
    "unique_last_password_count": 2,
}
OAUTH = "tempest.api.identity.admin.v3.test_oauth_consumers.OAUTHConsumersV3Test"
# The optional OS-OAUTH1 extension is not implemented.
KNOWN_FAILURES = {
    f"{OAUTH}.test_create_and_show_consumer",
    f"{OAUTH}.test_delete_consumer",
    f"{OAUTH}.test_list_consumers",
    f"{OAUTH}.test_update_consumer",
}


@pytest.fixture(scope="module")
def strict_cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    """A cloud with the password rules that tempest expects."""
    data = tmp_path_factory.mktemp("tempest") / "data"
    running = RunningCloud(data)
    running.configure({f"identity.{name}": value for name, value in SETTINGS.items()})
    running.up()
    yield running
    running.end()


@pytest.mark.slow
def test_tempest_identity_suite(strict_cloud: RunningCloud, tmp_path: Path) -> None:
    """All tests pass except the listed ones, and none is skipped."""
    workspace = tmp_path / "workspace"
    configuration = tempest_run.configuration(
        strict_cloud,
        workspace,
        identity={
            "use_system_token": True,
            "user_lockout_failure_attempts": SETTINGS["lockout_failure_attempts"],
            "user_lockout_duration": SETTINGS["lockout_duration_s"],
            "user_unique_last_password_count": SETTINGS["unique_last_password_count"],
        },
        identity_feature_enabled={"trust": True, "access_rules": True, "security_compliance": True},
        enforce_scope={"keystone": True},
    )
    results, output = tempest_run.run(
        workspace, configuration, r"^tempest\.api\.identity", concurrency=2, timeout_s=900
    )
    figures.check("tempest.api.identity", results, output)
    not_passed = {name for name, result in results.items() if result != "ok"}
    assert not_passed == KNOWN_FAILURES, output[-20_000:]
