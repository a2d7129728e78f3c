"""Tests of `ringstack why request`."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner

from ringstack.cli.cluster.why import why


def test_why_request_explains_a_rejected_request(tmp_path: Path) -> None:
    """The reason comes from this machine's logs. An unknown request ID is an error."""
    logs = tmp_path / "logs"
    logs.mkdir()
    lines = [
        '["5","tx-a","GET","/pictures/cat.png",403,900,"127.0.0.1"]',
        '{"why":"tx-a","said":["s3:GetObject on pictures/cat.png is denied: no grant allows it"]}',
    ]
    (logs / "proxy-0.log").write_text("\n".join(lines))
    result = CliRunner().invoke(why, ["request", "--data", str(tmp_path), "tx-a"])
    assert result.output.splitlines() == [
        "GET /pictures/cat.png from 127.0.0.1: 403",
        "  s3:GetObject on pictures/cat.png is denied: no grant allows it",
    ]
    assert CliRunner().invoke(why, ["request", "--data", str(tmp_path), "tx-b"]).exit_code
