"""`ringstack why request`."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner

from cli.cluster.why import why


def test_a_refused_request_tells_operators_why(tmp_path: Path) -> None:
    """From the logs of this machine; one that they do not know is an error."""
    logs = tmp_path / "logs"
    logs.mkdir()
    lines = [
        '["5","tx-a","GET","/pictures/cat.png",403,900,"127.0.0.1"]',
        '{"why":"tx-a","said":["s3:GetObject on pictures/cat.png is denied: no grant allows it"]}',
    ]
    (logs / "proxy-0.log").write_text("\n".join(lines))
    told = CliRunner().invoke(why, ["request", "--data", str(tmp_path), "tx-a"])
    assert told.output.splitlines() == [
        "GET /pictures/cat.png from 127.0.0.1: 403",
        "  s3:GetObject on pictures/cat.png is denied: no grant allows it",
    ]
    assert CliRunner().invoke(why, ["request", "--data", str(tmp_path), "tx-b"]).exit_code
