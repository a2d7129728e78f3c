"""Fixtures for stack tests. All tests share one harness, which is cleared after each test."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from authd.bootstrap import BootstrapPlan, bootstrap
from ringstack.services.orchestration.resources.zaqar_transport import stack_owner_of
from tests.support.services.compute_harness import PROJECTS
from tests.support.services.identity_harness import ADDRESS, basic_catalog, create_app, open_service
from tests.support.services.orchestration_harness import OrchestrationHarness


@pytest.fixture(scope="session")
def shared_harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrchestrationHarness]:
    harness = OrchestrationHarness(tmp_path_factory.mktemp("stacks"))
    yield harness
    harness.close()


@pytest.fixture
def harness(shared_harness: OrchestrationHarness) -> Iterator[OrchestrationHarness]:
    shared_harness.advance_clock(60)  # Advance the clock regardless of when the last test ran.
    yield shared_harness
    shared_harness.clear()


@pytest.fixture
def identity(harness: OrchestrationHarness, tmp_path: Path) -> OrchestrationHarness:
    """Return the harness with a real identity service added."""
    if "/identity" not in harness.service.apps._apps:
        plan = BootstrapPlan(
            admin_name="root",
            admin_password="root-secret",
            admin_project_name="home",
            admin_project_id=PROJECTS["demo"],
            access_key="ROOT" * 5,
            secret_key="root-secret",
            demo_password="demo-secret",
            region="RegionOne",
            catalog=basic_catalog(
                f"{ADDRESS}/identity", "http://cloud.test:8080/v1/AUTH_$(project_id)s"
            ),
        )
        files = {
            "policy_file": tmp_path / "identity.yaml",
            "federation_file": tmp_path / "federation.yaml",
        }
        identity_service = harness.run(
            open_service(harness.env, harness.database, harness.keyring, **files)
        )
        harness.authority = harness.stack_users._service = identity_service
        identity_service.stack_owner_lookups.append(partial(stack_owner_of, harness.stackd))
        harness.run(bootstrap(identity_service, plan))
        harness.service.apps.add(create_app(identity_service, ADDRESS))
    return harness
