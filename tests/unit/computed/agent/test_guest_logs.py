"""The QEMU logs of former guests are deleted after a week."""

from __future__ import annotations

import os
from pathlib import Path

from computed.agent.libvirtd import GUEST_LOG_KEEP_S, Libvirtd


def test_only_old_logs_of_former_guests_are_deleted(tmp_path: Path) -> None:
    logs = [f"log/qemu/{name}.log" for name in ("stopped", "incoming", "recent", "gone")]
    for name in (*logs, "log/qemu/gone.log.0", "etc/qemu/stopped.xml", "run/qemu/incoming.xml"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (0, 100 if "recent" in name else 0))
    Libvirtd(tmp_path, "test").prune_guest_logs(GUEST_LOG_KEEP_S + 50)
    remaining = {path.name for path in (tmp_path / "log" / "qemu").iterdir()}
    assert remaining == {"stopped.log", "incoming.log", "recent.log"}
