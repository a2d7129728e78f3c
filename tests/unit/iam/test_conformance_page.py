"""docs/reference/conformance-iam.md lists every action that is built, with who may do it and its parameters."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from apid.iam.app import IAM, STS, Service
from apid.iam.rules import CHANGE

PAGE = Path(__file__).parents[3] / "docs" / "reference/conformance-iam.md"
ROW = re.compile(r"^\| (\w+) \| ([^|]+) \| ([^|]+) \|$", re.MULTILINE)


@pytest.mark.parametrize("service", [IAM, STS], ids=["iam", "sts"])
def test_the_page_lists_every_action(service: Service) -> None:
    """Compared with the table that dispatches them."""
    title = f"## {service.name.upper()} ({service.version}): {len(service.operations)} actions\n"
    part = PAGE.read_text().partition(title)[2].partition("\n## ")[0]
    shown = {
        name: ({*parameters.split(", ")} - {"-"}, f"`{CHANGE}`" in who)
        for name, who, parameters in ROW.findall(part)
        if name != "action"
    }
    assert shown == {
        name: (one.parameters, one.changes) for name, one in service.operations.items()
    }
