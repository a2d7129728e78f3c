"""The confinement of real QEMU processes, and the effect of a hung one on its host."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from computed.agent import libvirt_driver
from computed.agent.domain_xml import guest_user, parse_xml, serialize_xml
from computed.agent.libvirt_driver import LibvirtHypervisor
from computed.contract import RUNNING, SUSPENDED, VNC, Domain, HostProblems
from core.errors import Unavailable
from ringstack.cli.cloud.guest_checks import guest_findings
from tests.contract.hypervisors import LIBVIRTD, SERVER, Exports, libvirt_hypervisor

pytestmark = [pytest.mark.slow, pytest.mark.long]
OTHER = "1c7b9f2e-0000-4000-8000-00000000f002"
DRIVE = {"openstack/latest/user_data": base64.b64encode(b"secret").decode()}
# Prints those of its arguments that it can open or connect to.
PROBE = """
import os, socket, sys
for path in sys.argv[1:]:
    for attempt in lambda: os.open(path, 0), lambda: socket.socket(socket.AF_UNIX).connect(path):
        try:
            attempt()
            print(path)
        except OSError:
            pass
"""


@contextlib.asynccontextmanager
async def two_guests(root: Path) -> AsyncIterator[tuple[LibvirtHypervisor, Exports]]:
    with contextlib.closing(Exports(root, "abc")) as exports:
        async with asyncio.timeout(240), libvirt_hypervisor(root) as hypervisor:
            assert isinstance(hypervisor, LibvirtHypervisor)
            for server_id, name in ((SERVER, "a"), (OTHER, "b")):
                disks = (exports.disk(name, "vda", 0),)
                domain = Domain(server_id, name, 64, 1, disks, config_drive=DRIVE)
                await hypervisor.define(replace(domain, firmware="uefi", guest_agent=True))
                await hypervisor.start(server_id)
            yield hypervisor, exports


def qemu_pid(root: Path, name: str) -> int:
    return int((root / LIBVIRTD / "run" / "qemu" / f"{name}.pid").read_text())


def status_of(pid: int) -> dict[str, list[str]]:
    lines = (line.split() for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return {name.removesuffix(":"): values for name, *values in lines}


def reachable_by(pid: int, paths: list[Path], *, inside: bool = True) -> set[Path]:
    """Return the paths that a process's user can use, inside or outside its mount namespace."""
    status = status_of(pid)
    enter = ["nsenter", f"--target={pid}", *["--mount"] * inside]
    enter += [f"--setuid={status['Uid'][0]}", f"--setgid={status['Gid'][0]}"]
    command = [*enter, "/usr/bin/python3", "-c", PROBE, *map(str, paths)]
    return set(map(Path, subprocess.check_output(command, text=True).splitlines()))


def private_paths(root: Path, name: str, server_id: str) -> list[Path]:
    """Return a guest's files and sockets, with the paths that they have for QEMU."""
    library = root / LIBVIRTD / "lib"
    in_library = library.glob(f"qemu/**/domain-*-{name}/*")
    return [
        *(root / "m").glob(f"{server_id[:12]}*"),
        *(Path("/var/lib/libvirt", path.relative_to(library)) for path in in_library),
    ]


def test_qemu_reaches_only_the_files_of_its_guest(tmp_path: Path) -> None:
    async def work() -> None:
        async with two_guests(tmp_path) as (hypervisor, exports):
            await hypervisor.attach_disk(OTHER, exports.disk("c", "vdb"))
            attacker, victim = qemu_pid(tmp_path, "a"), qemu_pid(tmp_path, "b")
            status, user = status_of(attacker), str(guest_user(SERVER))
            assert {*status["Uid"], *status["Gid"], *status["Groups"]} == {user}
            assert (status["Seccomp"], status["NoNewPrivs"]) == (["2"], ["1"])
            assert int(status["CapPrm"][0], 16) == 0

            secret = tmp_path / "secrets.json"
            secret.touch(0o644)
            volumes = [Path(exports.socket(name)) for name in "bc"]
            foreign = [*volumes, *private_paths(tmp_path, "b", OTHER)]
            foreign += [Path(f"/proc/{victim}/{name}") for name in ("mem", "cmdline")]
            usable = {path.suffix or path.name for path in reachable_by(victim, foreign)}
            assert usable >= {".sock", ".config", ".nvram", ".tty", "cmdline"}
            daemon = [
                tmp_path / LIBVIRTD / "sock" / "libvirt-sock",
                Path("/run/libvirt/virtlogd-sock"),
            ]
            assert reachable_by(attacker, [*foreign, *daemon, secret]) == set()
            assert reachable_by(attacker, [*volumes, secret], inside=False) == set()
            if (kvm := Path("/dev/kvm")).exists():
                assert reachable_by(attacker, [kvm]) == {kvm}

            await hypervisor.suspend(OTHER)
            assert (tmp_path / LIBVIRTD / "lib/qemu/save/b.save").exists()
            saved = [
                Path("/var/lib/libvirt/qemu/save/b.save"),
                *private_paths(tmp_path, "b", OTHER),
            ]
            assert reachable_by(attacker, saved) == set()
            await hypervisor.resume(OTHER)
            assert await hypervisor.screenshot(OTHER)

    asyncio.run(work())


def test_guest_of_an_earlier_release_is_reported_until_it_restarts(tmp_path: Path) -> None:
    async def work() -> None:
        async with two_guests(tmp_path) as (hypervisor, _):
            await hypervisor.stop(SERVER)
            definition = parse_xml(hypervisor._domain(SERVER).XMLDesc())
            definition.find("seclabel/label").text = "+0:+0"
            for element in definition.xpath("devices/graphics | devices/graphics/listen"):
                element.set("socket", f"{tmp_path}/m/{SERVER[:12]}.vnc")
            hypervisor._connect().defineXML(serialize_xml(definition))
            await hypervisor.start(SERVER)
            await hypervisor.observe()
            [finding] = guest_findings("host", hypervisor.problems())
            assert (finding.note, SERVER in finding.text, OTHER in finding.text) == (
                True,
                True,
                False,
            )
            with await hypervisor.console(SERVER, VNC) as screen:
                assert await asyncio.to_thread(screen.recv, 3) == b"RFB"

            await hypervisor.suspend(SERVER)
            assert (await hypervisor.observe())[SERVER].power == SUSPENDED
            await hypervisor.resume(SERVER)
            assert (await hypervisor.observe())[SERVER].power == RUNNING
            assert hypervisor.problems() == HostProblems()
            assert status_of(qemu_pid(tmp_path, "a"))["Uid"][0] == str(guest_user(SERVER))

    asyncio.run(work())


def test_hung_qemu_fails_only_its_own_calls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(libvirt_driver, "HUNG_MS", 5000)

    async def work() -> None:
        async with two_guests(tmp_path) as (hypervisor, exports):
            os.kill(qemu_pid(tmp_path, "a"), signal.SIGSTOP)
            calls = [hypervisor.statistics(), *(hypervisor.diagnostics(SERVER) for _ in range(40))]
            pending = asyncio.gather(*calls, return_exceptions=True)
            await hypervisor.attach_disk(OTHER, exports.disk("c", "vdb"))
            while SERVER not in hypervisor.problems().hung or not pending.done():
                assert (await hypervisor.observe()).keys() == {SERVER, OTHER}
                await asyncio.sleep(0.1)
            statistics, *errors = await pending
            assert isinstance(statistics, dict)
            assert OTHER in statistics
            assert all(isinstance(error, Unavailable) for error in errors)
            [finding] = guest_findings("host", hypervisor.problems())
            assert (finding.good, finding.name) == (False, f"server {SERVER}")

            await hypervisor.stop(SERVER)
            await hypervisor.start(SERVER)
            assert (await hypervisor.observe())[SERVER].power == RUNNING
            assert hypervisor.problems() == HostProblems()

    asyncio.run(work())
