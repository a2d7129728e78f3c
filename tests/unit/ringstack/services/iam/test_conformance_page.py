"""Tests that docs/reference/conformance-iam.md lists each action, its rule and its parameters."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ringstack.services.iam.app import IAM, STS, Service
from ringstack.services.iam.rules import CHANGE

PAGE = Path(__file__).parents[5] / "docs" / "reference/conformance-iam.md"
ROW = re.compile(r"^\| (\w+) \| ([^|]+) \| ([^|]+) \|$", re.MULTILINE)


@pytest.mark.parametrize("service", [IAM, STS], ids=["iam", "sts"])
def test_the_page_lists_every_action(service: Service) -> None:
    """The page is compared with the dispatch table."""
    title = f"## {service.name.upper()} ({service.version}): {len(service.operations)} actions\n"
    part = PAGE.read_text().partition(title)[2].partition("\n## ")[0]
    documented = {
        name: ({*parameters.split(", ")} - {"-"}, f"`{CHANGE}`" in callers)
        for name, callers, parameters in ROW.findall(part)
        if name != "action"
    }
    assert documented == {
        name: (operation.parameters, operation.writes)
        for name, operation in service.operations.items()
    }
