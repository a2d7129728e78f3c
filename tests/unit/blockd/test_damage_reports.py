"""Tests that a volume with damaged data appears in the metrics and in `ringstack doctor`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from blockd.agent.wire import OpenCall
from blockd.nbd.wire import Command, Error
from core.errors import Corrupt
from core.observability.damage import DAMAGE
from core.observability.metrics import Metrics
from ringstack.apid.operate.damage_checks import damage_findings
from tests.unit.blockd.node import Node, on_node


async def damaged(*_: Any) -> None:
    raise Corrupt("BadEntry", "a log entry failed verification")


@pytest.mark.parametrize("operation", ["attach", "read"])
def test_a_damaged_volume_fails_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, operation: str
) -> None:
    monkeypatch.setattr(DAMAGE, "_reported_s", {})

    async def work(node: Node) -> None:
        if operation == "attach":
            monkeypatch.setattr(node.volumes, "attach", damaged)
            with pytest.raises(Corrupt):
                await node.host.open(OpenCall("a", "v"))
        else:
            await node.host.open(OpenCall("a", "v"))
            monkeypatch.setattr(node.server.export("a").disk, "read", damaged)
            client = await node.client("a")
            await client.write(0, b"x" * 4096)
            assert (await client.request(Command.READ, 0, 4096)).error == Error.EIO
        (finding,) = damage_findings(Metrics(DAMAGE.samples).exposition().text())
        assert (finding.name, finding.good) == ("volume v", False)

    on_node(tmp_path, work)
