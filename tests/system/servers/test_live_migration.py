"""Live migration of a real guest between two nodes, while it uses its disk and answers pings.

The tests share one server and run in order. Beta holds only one of the storage devices, so it is
the node that loses power.
"""

from __future__ import annotations

import contextlib
import json
import select
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Any

import pytest

from computed.agent import libvirt_loader
from computed.agent.domain_xml import guest_user
from computed.agent.libvirtd import Libvirtd
from networkd.agent.netns import call_in_namespace
from tests.support.labs.two_node_lab import TwoNodeLab, until
from tests.support.running_cloud import RunningCloud, kill

pytestmark = [pytest.mark.slow, pytest.mark.long]
COMPUTE, NETWORK, VOLUME = "/compute/v2.1", "/network/v2.0", "/volume/v3"
SILENCE_S_MAX = 1.0
PING_EVERY_S = 0.01
SLOW_MIB_S, FAST_MIB_S = 1, 10_000
# Each round checks the number that an earlier round wrote to a block, and overwrites it. The writes
# bypass the guest's cache and are never flushed.
WRITER = """
i=0
while :; do
  block=$((i % 16))
  if [ $i -ge 16 ]; then
    read old rest <<END
$(dd if=/dev/vdb bs=4096 skip=$block count=1 iflag=direct 2>/dev/null | head -n 1)
END
    [ "$old" = $((i - 16)) ] || echo "round $i read $old" >>/run/mismatches
  fi
  echo $i | dd of=/dev/vdb bs=4096 seek=$block conv=sync oflag=direct 2>/dev/null \\
    || echo "round $i could not write" >>/run/mismatches
  i=$((i + 1))
  echo $i >/run/next; mv /run/next /run/rounds
  sleep 0.05
done
"""


class Guest:
    """A server with a config drive, a hot-plugged volume and a floating IP."""

    def __init__(self, lab: TwoNodeLab) -> None:
        self.lab, api, id_of = lab, lab.api, lab.id_of
        self.libvirt = libvirt_loader.load()
        self.libvirt.registerErrorHandler(lambda _context, _error: None, None)
        self.nodes = {"alpha": lab.alpha, "beta": lab.beta}
        key = api("POST", f"{COMPUTE}/os-keypairs", {"keypair": {"name": "me"}})["keypair"]
        (lab.root / "key").touch(0o600)
        (lab.root / "key").write_text(key["private_key"])
        self.wait_for_hosts()
        request = {
            "name": "moving",
            "imageRef": id_of("/image/v2/images", "guest"),
            "flavorRef": id_of(f"{COMPUTE}/flavors", "tiny"),
            "networks": [{"uuid": id_of(f"{NETWORK}/networks", "private")}],
            "key_name": "me",
            "config_drive": True,
            "host": "beta",
        }
        self.id = api("POST", f"{COMPUTE}/servers", {"server": request})["server"]["id"]
        self.path = f"{COMPUTE}/servers/{self.id}"
        volume = api("POST", f"{VOLUME}/volumes", {"volume": {"size": 1}})["volume"]["id"]
        until(lambda: lab.status_and_host(self.id) == ("ACTIVE", "beta"), "the server")
        port = api("GET", f"{NETWORK}/ports?device_id={self.id}")["ports"][0]["id"]
        body = {"floating_network_id": id_of(f"{NETWORK}/networks", "public"), "port_id": port}
        floating_ip = api("POST", f"{NETWORK}/floatingips", {"floatingip": body})["floatingip"]
        self.address = floating_ip["floating_ip_address"]
        assert self.ssh("hostname") == "moving"
        api(
            "POST", f"{self.path}/os-volume_attachments", {"volumeAttachment": {"volumeId": volume}}
        )
        self.ssh("ls /dev/vdb")
        start = "if mkdir /run/once; then setsid sh /run/writer >/dev/null 2>&1 & fi; echo started"
        self.ssh(f"[ -e /run/once ] || cat >/run/writer <<'EOF'{WRITER}EOF\n{start}")
        self.boot_id = self.ssh("cat /proc/sys/kernel/random/boot_id")
        self.check_disk()

    def ssh(self, command: str) -> str:
        """Run a command in the guest, retrying until it prints something."""
        return str(until(lambda: self.lab.ssh(self.address, command), command, 180))

    def wait_for_hosts(self) -> None:
        def states() -> list[str]:
            services = self.lab.api("GET", f"{COMPUTE}/os-services?binary=nova-compute")
            return [service["state"] for service in services["services"]]

        until(lambda: states() == ["up", "up"], "the start of the agents")

    def check_disk(self) -> None:
        """Assert that the guest has not rebooted, and has read back every block that it wrote."""
        first = int(self.ssh("cat /run/rounds"))
        wait = f"timeout 60 sh -c 'until [ $(cat /run/rounds) -gt {first + 16} ]; do sleep 1; done'"
        show = "cat /proc/sys/kernel/random/boot_id /run/mismatches; dmesg | grep 'I/O error'"
        assert self.ssh(f"{wait} || ps; {show}") == self.boot_id

    @property
    def host(self) -> str:
        return self.lab.status_and_host(self.id)[1]

    @contextlib.contextmanager
    def domain_on(self, node: RunningCloud) -> Iterator[Any]:
        connection = self.libvirt.open(Libvirtd(node.data / "compute", "").uri)
        with contextlib.closing(connection):
            yield connection.lookupByUUIDString(self.id)

    def is_running_on(self, node: RunningCloud) -> bool:
        libvirt = self.libvirt
        with contextlib.suppress(libvirt.libvirtError), self.domain_on(node) as domain:
            return bool(domain.state()[0] == libvirt.VIR_DOMAIN_RUNNING)
        return False

    def set_speed(self, mib_s: int) -> None:
        with self.domain_on(self.nodes[self.host]) as domain:
            domain.migrateSetMaxSpeed(mib_s)

    def speed_up(self, source: RunningCloud) -> None:
        """Lift the speed limit of every transfer until the guest leaves or the migration ends."""

        def has_ended() -> bool:
            with (
                contextlib.suppress(self.libvirt.libvirtError),
                self.domain_on(source) as domain,
            ):
                domain.migrateSetMaxSpeed(FAST_MIB_S)
            return (
                not self.is_running_on(source) or self.lab.status_and_host(self.id)[0] == "ACTIVE"
            )

        until(has_ended, "the transfer", 180)

    def start_migration(self, mib_s: int = FAST_MIB_S) -> None:
        self.set_speed(mib_s)
        body = {"os-migrateLive": {"host": None, "block_migration": "auto"}}
        self.lab.api("POST", f"{self.path}/action", body)

    def wait_for_progress(self) -> str:
        """Wait until memory is being copied, and return the migration's UUID."""

        def copying() -> list[str]:
            [entry] = self.lab.api("GET", f"{self.path}/migrations")["migrations"]
            return [str(entry["uuid"])] if entry["memory_processed_bytes"] else []

        return str(until(copying, "the transfer")[0])

    def wait_for_end(self) -> str:
        """Wait until the migration has ended, and return its status."""
        until(lambda: self.lab.status_and_host(self.id)[0] == "ACTIVE", "the migration", 180)
        return str(self.lab.api("GET", f"{COMPUTE}/os-migrations")["migrations"][0]["status"])

    def openstack(self, *arguments: str) -> str:
        command = "openstack", "--os-compute-api-version", "2.80", "server", *arguments
        return self.lab.alpha.run(*command).stdout

    @contextlib.contextmanager
    def pinged(self) -> Iterator[list[float]]:
        """Ping the floating IP, and yield a list that receives the times of the replies."""
        create = lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)  # noqa: E731
        times = [time.monotonic()]
        with call_in_namespace(self.lab.network.namespace(0), create) as raw:

            def ping() -> None:
                raw.sendto(struct.pack(">BBHHH", 8, 0, 0xF7FE, 1, 0), (self.address, 0))
                while select.select([raw], [], [], PING_EVERY_S)[0]:
                    if raw.recv(256)[20] == 0:  # An echo reply.
                        times.append(time.monotonic())

            with repeating(ping):
                yield times
        times.append(time.monotonic())


@contextlib.contextmanager
def repeating(work: Callable[[], None]) -> Iterator[None]:
    """Call a function repeatedly in a thread."""
    stop = threading.Event()

    def run() -> None:
        while not stop.is_set():
            work()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
        assert thread.is_alive()
    finally:
        stop.set()
        thread.join()


@pytest.fixture(scope="module")
def shared_guest(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guest]:
    lab = TwoNodeLab(tmp_path_factory.mktemp("live"))
    try:
        yield Guest(lab)
    finally:
        lab.end()


@pytest.fixture
def guest(shared_guest: Guest) -> Iterator[Guest]:
    """Yield the guest, and assert that it never runs on both nodes."""
    alpha, beta, overlaps = *shared_guest.nodes.values(), list[float]()

    def check_once() -> None:
        if all(map(shared_guest.is_running_on, (alpha, beta, alpha))):
            overlaps.append(time.monotonic())
        time.sleep(0.1)

    with repeating(check_once):
        yield shared_guest
    assert overlaps == []


def test_guest_moves_there_and_back_within_a_second_of_silence(guest: Guest) -> None:
    drive_digest = guest.ssh("md5sum /dev/sr0")
    for target in ("alpha", "beta"):
        with guest.pinged() as times:
            guest.start_migration()
            assert (guest.wait_for_end(), guest.host) == ("completed", target)
            guest.check_disk()
        silence_s = max(later - earlier for earlier, later in pairwise(times))
        print(f"\nto {target}: {silence_s * 1000:.0f} ms of silence in {len(times)} pings")
        assert silence_s <= SILENCE_S_MAX
        for name, node in guest.nodes.items():
            exports = json.loads(node.command("volume", "exports", "--json"))
            assert len(exports) == (2 if name == target else 0)
        log = guest.lab.api("POST", f"{guest.path}/action", {"os-getConsoleOutput": {}})
        assert "metadata from drive" in log["output"]
        users = subprocess.check_output(["pgrep", "-c", "-U", str(guest_user(guest.id)), "qemu"])
        assert int(users) == 1
    assert guest.ssh("echo 3 >/proc/sys/vm/drop_caches; md5sum /dev/sr0") == drive_digest


def test_client_aborts_and_forces_a_migration(guest: Guest) -> None:
    source = guest.host
    guest.set_speed(SLOW_MIB_S)
    guest.openstack("migrate", "--live-migration", guest.id)
    uuid = guest.wait_for_progress()
    assert "running" in guest.openstack("migration", "list", "--server", guest.id)
    assert "Memory Remaining Bytes" in guest.openstack("migration", "show", guest.id, uuid)
    guest.openstack("migration", "abort", guest.id, uuid)
    assert (guest.wait_for_end(), guest.host) == ("cancelled", source)
    guest.check_disk()

    guest.start_migration(SLOW_MIB_S)
    guest.openstack("migration", "force", "complete", guest.id, guest.wait_for_progress())
    until(lambda: not guest.is_running_on(guest.nodes[source]), "the pause")
    guest.set_speed(FAST_MIB_S)
    assert guest.wait_for_end() == "completed"
    assert guest.host != source
    guest.check_disk()


@pytest.mark.parametrize("victim", ["source agent", "target agent", "target libvirtd", "api"])
def test_guest_survives_a_killed_daemon(guest: Guest, victim: str) -> None:
    source = guest.nodes[guest.host]
    [target] = (node for node in guest.nodes.values() if node is not source)
    pid = {
        "source agent": lambda: source.pid("compute"),
        "target agent": lambda: target.pid("compute"),
        "target libvirtd": Libvirtd(target.data / "compute", "").pid,
        "api": lambda: guest.lab.alpha.pid("apid"),
    }[victim]()
    guest.start_migration(SLOW_MIB_S)
    guest.wait_for_progress()
    kill(pid)
    guest.speed_up(source)
    status = guest.wait_for_end()
    print(f"\n{victim} killed: {status}")
    assert (status, guest.nodes[guest.host]) in {("completed", target), ("error", source)}
    guest.check_disk()


def move_to(guest: Guest, host: str) -> None:
    if guest.host != host:
        guest.start_migration()
        assert guest.wait_for_end() == "completed"


def test_target_loses_power_and_the_guest_needs_no_former_host(guest: Guest) -> None:
    move_to(guest, "alpha")
    guest.start_migration(SLOW_MIB_S)
    guest.wait_for_progress()
    guest.lab.lose_beta()
    assert (guest.wait_for_end(), guest.host) == ("error", "alpha")
    guest.check_disk()
    # The guest's lease is from beta.
    assert guest.ssh("nslookup -type=a moving.openstacklocal | grep '^Name'").endswith("local")
    assert guest.ssh("curl http://169.254.169.254/latest/meta-data/hostname").startswith("moving")
    guest.lab.network.plug(1)
    guest.lab.beta.command("up", "--detach")
    guest.wait_for_hosts()


def test_source_loses_power_and_the_server_is_evacuated(guest: Guest) -> None:
    move_to(guest, "beta")
    assert guest.ssh("echo kept >/root/word; sync; cat /root/word") == "kept"
    guest.start_migration(SLOW_MIB_S)
    guest.wait_for_progress()
    guest.lab.lose_beta()
    assert (guest.wait_for_end(), guest.host) == ("error", "beta")
    guest.lab.api("POST", f"{guest.path}/action", {"evacuate": {}})
    until(lambda: guest.lab.status_and_host(guest.id) == ("ACTIVE", "alpha"), "the evacuation", 180)
    assert guest.ssh("cat /root/word") == "kept"
