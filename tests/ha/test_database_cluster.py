"""`ringstack ha enable`, `replace` and `status` with real etcd, Patroni, PostgreSQL and HAProxy."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pwd
import shutil
import sqlite3
import ssl
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import asyncpg
import pytest
import requests

from core import node_ports
from core.errors import Unavailable
from core.installation import Installation
from core.node_ports import node_port
from core.real import RealEnv
from core.rpc.mtls import Trust
from ringstack.machine.ports import free_port
from ringstack.noded.database_cluster import packages, record
from ringstack.noded.database_cluster.health import query_health
from ringstack.noded.database_cluster.layout import CLIENT, DATABASE, MEMBER, ROLE, SUPERUSER
from ringstack.noded.database_cluster.seat_files import FALLBACK, seat_directory
from ringstack.noded.database_cluster.verdict import HEALTHY, Health
from tests.support import tool_install
from tests.support.labs.ha_lab import Api, HaLab, Machine, until
from tests.support.packages import s3_client
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]

NETWORKS = "/network/v2.0/networks"
TIMEOUT_S = 180.0
KILLED = 99
# Runs `ringstack`, and exits without any cleanup at the first message that no earlier run printed.
INTERRUPTER = f"""
import os, pathlib, re, sys
import click
from ringstack.cli.main import main

seen = pathlib.Path(sys.argv.pop(1))

def echo(message, err=False):
    step = re.sub(r"/\\S+|\\b[0-9,]+\\b", "", message)
    if not err and not message.startswith(" ") and step not in seen.read_text().splitlines():
        seen.write_text(seen.read_text() + step + "\\n")
        os._exit({KILLED})

click.echo = echo
main()
"""


@pytest.fixture(autouse=True)
def _packages() -> None:
    with tool_install.install_lock():
        packages.install(print, is_controller=True)


def run_interrupted(machine: Machine, *arguments: str, between: Callable[[], None]) -> str:
    """Kill a command at each of its steps in turn until it succeeds, and return the steps."""
    seen = machine.directory / "steps"
    seen.write_text("")
    line = (
        sys.executable,
        "-c",
        INTERRUPTER,
        seen,
        *arguments,
        "--data",
        machine.installation.data,
    )
    command = machine.network.command(machine.number, *map(str, line))
    while (
        result := subprocess.run(command, capture_output=True, check=False)
    ).returncode == KILLED:
        between()
    assert result.returncode == 0, (seen.read_text(), result.stderr)
    return seen.read_text()


def health(machine: Machine) -> Health:
    report = asyncio.run(query_health(RealEnv(), machine.installation))
    assert report is not None
    return report


def wait_until_healthy(machine: Machine) -> None:
    until(lambda: health(machine).verdict == HEALTHY, "a healthy database cluster", TIMEOUT_S)


class Writer:
    """A client that creates networks, and remembers the acknowledged ones."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.acknowledged: list[str] = []

    def write(self) -> bool:
        with contextlib.suppress(requests.RequestException):
            response = self.api.request("POST", NETWORKS, {"network": {}}, timeout=20)
            if response.ok:
                self.acknowledged.append(response.json()["network"]["id"])
                return True
        return False

    def write_eventually(self) -> None:
        until(self.write, "a write", TIMEOUT_S)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop = threading.Event()

        def write_until_stopped() -> None:
            while not stop.wait(0.5):
                self.write()

        thread = threading.Thread(target=write_until_stopped)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def check(self, machine: Machine) -> None:
        api = self.api.at(machine)
        until(lambda: api.request("GET", NETWORKS).ok, f"the APIs of {machine}", TIMEOUT_S)
        listed = {network["id"] for network in api.call("GET", NETWORKS)["networks"]}
        assert listed >= set(self.acknowledged)


def create_writer(machine: Machine) -> Writer:
    api = machine.api()
    api.call("PUT", f"/network/v2.0/quotas/{api.project_id}", {"quota": {"network": -1}})
    return Writer(api)


def storage_pids(lab: HaLab) -> list[list[int]]:
    modules = ("objectd.main", "proxy.main", "blockd.agent.main", "computed.fakehost")
    return [sorted(machine.pids_of(module)) for machine in lab.nodes for module in modules]


def test_enable_is_completed_after_a_kill_at_each_step(tmp_path: Path) -> None:
    with HaLab(tmp_path, hosts="fake") as lab:
        first, second, third = lab.nodes
        writer, pids = create_writer(first), storage_pids(lab)
        s3 = s3_client(lab.credentials | {"AWS_ENDPOINT_URL": third.object_url})
        s3.create_bucket(Bucket="during")
        with contextlib.closing(sqlite3.connect(first.installation.database_file)) as database:
            database.execute("DELETE FROM sqlite_sequence WHERE name = 'identity_revocation'")
            database.execute("INSERT INTO sqlite_sequence VALUES ('identity_revocation', 5000)")
            database.commit()

        def check_service() -> None:
            s3.put_object(Bucket="during", Key="key", Body=b"value")
            writer.write_eventually()

        with writer.running():
            steps = run_interrupted(first, "ha", "enable", between=check_service)
        for step in ("Backing up", "Stopping the APIs", "Verified", "This node now", "Moving the"):
            assert step in steps
        assert storage_pids(lab) == pids
        assert not first.installation.database_file.exists()
        for machine in lab.nodes:
            writer.check(machine)
            assert not machine.installation.config().identity
        wait_until_healthy(second)
        status = second.json("ha", "status")
        assert (status["verdict"], len(status["controllers"])) == (HEALTHY, 3)
        sequence = "SELECT nextval(pg_get_serial_sequence('identity_revocation', 'number'))"
        assert asyncio.run(query(second, lab.machine(status["database_primary"]), sequence)) > 5000

        # A proxy that was never restarted finds a new access key without the first node.
        first.power_off()
        writer.api = api = writer.api.at(second)
        writer.write_eventually()
        user_id = api.id_of("/identity/v3/users", lab.credentials["OS_USERNAME"])
        path = f"/identity/v3/users/{user_id}/credentials/OS-EC2"
        key = api.call("POST", path, {"tenant_id": api.project_id})["credential"]
        writer.check(third)
        variables = {"AWS_ACCESS_KEY_ID": key["access"], "AWS_SECRET_ACCESS_KEY": key["secret"]}
        s3 = s3_client(lab.credentials | variables | {"AWS_ENDPOINT_URL": third.object_url})
        assert s3.get_object(Bucket="during", Key="key")["Body"].read() == b"value"
        assert json.loads(third.cloud.command("ha", "status", "--json", check=False))[
            "problems"
        ] == ["node n0 is unreachable"]


def test_bad_input_changes_nothing(tmp_path: Path) -> None:
    with HaLab(tmp_path) as lab:
        first, second, third = lab.nodes
        port = node_port(second.installation.config().cluster_listen, node_ports.POSTGRESQL)
        second.spawn("squatter", sys.executable, "-m", "http.server", str(port))
        third.power_off()
        with pytest.raises(Unavailable, match="on the primary node, n0"):
            second.command("ha", "enable")
        with pytest.raises(Unavailable, match="nothing was changed") as refusal:
            first.command("ha", "enable")
        assert f"node n2 at {third.address}" in refusal.value.message
        assert f"PostgreSQL cannot listen on {second.address}:{port}" in refusal.value.message
        assert not [*lab.root.glob("*/data/ha"), *lab.root.glob("*/data/backup/before-*")]
        assert "disabled" in first.cloud.command("ha", "status", check=False)


def client_context(machine: Machine) -> ssl.SSLContext:
    installation = machine.installation
    context = ssl.create_default_context(cafile=record.authority_path(installation, MEMBER))
    context.load_cert_chain(*client_files(machine))
    return context


def client_files(machine: Machine) -> tuple[str, str]:
    paths = (record.certificate_path, record.key_path)
    certificate, key = (str(path(machine.installation, CLIENT)) for path in paths)
    return certificate, key


def port_of(machine: Machine, offset: int) -> int:
    return node_port(machine.installation.config().cluster_listen, offset)


async def connect(client: Machine, server: Machine, user: str = ROLE) -> asyncpg.Connection:
    port, context = port_of(server, node_ports.POSTGRESQL), client_context(client)
    return await asyncpg.connect(
        host=server.address, port=port, user=user, database=DATABASE, ssl=context
    )


async def query(client: Machine, server: Machine, statement: str, user: str = ROLE) -> int:
    connection = await connect(client, server, user)
    try:
        return int(await connection.fetchval(statement))
    finally:
        await connection.close()


def check_client_is_confined(client: Machine, server: Machine) -> None:
    assert asyncio.run(query(client, server, "SELECT 1")) == 1
    with pytest.raises(asyncpg.InvalidAuthorizationSpecificationError):
        asyncio.run(query(client, server, "SELECT 1", SUPERUSER))
    authority = str(record.authority_path(client.installation, MEMBER))
    patroni, etcd = (
        f"https://{server.address}:{port_of(server, offset)}"
        for offset in (node_ports.PATRONI, node_ports.ETCD_PEER)
    )
    with requests.Session() as session:
        session.trust_env, session.verify = False, authority
        assert session.post(f"{patroni}/restart", json={}, timeout=30).status_code == 403
        session.close()
        for url in (f"{patroni}/restart", f"{etcd}/members"):
            with pytest.raises(requests.ConnectionError):
                session.post(url, json={}, cert=client_files(client), timeout=30)
    assert not list(record.ha_directory(client.installation).glob("*authority.key"))


async def check_removal_ends_access(client: Machine, server: Machine, primary: Machine) -> None:
    connection = await connect(client, server)
    await asyncio.to_thread(primary.command, "node", "remove", client.name, "--lost")
    with pytest.raises((asyncpg.PostgresError, asyncpg.InterfaceError)):
        await connection.execute(f"SELECT pg_sleep({TIMEOUT_S})")
    with pytest.raises(asyncpg.InvalidAuthorizationSpecificationError):
        await connect(client, server)


def seat_of(machine: Machine) -> Path:
    return seat_directory(machine.installation, record.read_record(machine.installation))


def test_joined_node_replaces_a_running_controller(tmp_path: Path) -> None:
    with HaLab(tmp_path) as lab:
        first, second, third = lab.nodes
        writer = create_writer(first)
        first.command("ha", "enable")
        writer.write_eventually()
        fourth = lab.add_node(via=second)
        writer.check(fourth)
        check_client_is_confined(fourth, second)

        first.command("ha", "switchover", third.name)
        old_seat = seat_of(third)
        with writer.running():
            steps = run_interrupted(first, "ha", "replace", "n2", "n3", between=lambda: None)
        assert "Moving the PostgreSQL primary" in steps
        wait_until_healthy(third)
        assert not old_seat.exists()
        assert not third.pids_of("patroni")
        check_client_is_confined(third, second)
        first.command("ha", "switchover", fourth.name)
        for machine in lab.nodes:
            writer.check(machine)

        fifth = lab.add_node(via=fourth)
        writer.check(fifth)
        fifth.power_off()
        primary = lab.machine(Trust(first.installation.identity).membership().keeper)
        asyncio.run(check_removal_ends_access(fifth, fourth, primary))


def test_lost_files_and_a_lost_controller_are_replaced(tmp_path: Path) -> None:
    with HaLab(tmp_path, nodes=4) as lab:
        first, second, third, fourth = lab.nodes
        writer = create_writer(first)
        first.command("ha", "enable")

        # `down` moves the primary away, and a member never starts without its files.
        first.command("ha", "switchover", second.name)
        wait_until_healthy(first)
        second.command("down")
        assert not second.pids()
        assert health(first).database_primary in {"n0", "n2"}
        shutil.rmtree(seat_of(second))
        assert "ha replace n1 n1" in second.command("up", "--detach")
        writer.write_eventually()
        with pytest.raises(Unavailable, match="n1 cannot serve the database"):
            first.command("ha", "replace", "n2", "n3")
        first.command("ha", "replace", "n1", "n1")
        wait_until_healthy(first)

        third.power_off()
        writer.write_eventually()
        first.command("ha", "replace", "n2", "n3")
        wait_until_healthy(first)
        first.command("ha", "switchover", fourth.name)
        writer.write_eventually()
        third.power_on()
        writer.check(third)
        until(lambda: not third.pids_of("patroni"), "the end of the replaced member", TIMEOUT_S)

        # The restart of a killed Patroni is not blocked by its postmaster.
        pids = fourth.pids_of("patroni")
        subprocess.run(["kill", "-KILL", *map(str, pids)], check=True)
        until(lambda: set(fourth.pids_of("patroni.yml")) - set(pids), "a new Patroni", TIMEOUT_S)
        wait_until_healthy(first)
        writer.write_eventually()
        writer.check(fourth)


def cluster_addresses(count: int) -> list[str]:
    """Return loopback addresses whose port ranges do not overlap."""
    ports: list[int] = []
    while len(ports) < count:
        port = free_port("127.0.0.1")
        if all(abs(port - other) > node_ports.OFFSET_MAX for other in ports):
            ports.append(port)
    return [f"127.0.0.1:{port}" for port in ports]


def unprivileged_cloud(data: Path) -> RunningCloud:
    """Return a cloud that `nobody` owns. Root runs it if that user cannot read the source tree."""
    account = pwd.getpwnam("nobody")
    data.mkdir(mode=0o700)
    os.chown(data, account.pw_uid, account.pw_gid)
    prefix = ["setpriv", f"--reuid={account.pw_uid}", f"--regid={account.pw_gid}", "--clear-groups"]
    prefix += ["env", f"HOME={data.parent}"]
    probe = subprocess.run(
        [*prefix, sys.executable, "-c", "import ringstack.cli"], cwd="/", check=False
    )
    return RunningCloud(data, [] if probe.returncode else prefix)


def test_nodes_of_different_users_share_one_machine(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as shared, contextlib.ExitStack() as cleanup:
        Path(shared).chmod(0o755)
        tmp_path.chmod(0o700)
        clouds = [
            unprivileged_cloud(Path(shared, "a")),
            RunningCloud(Path(shared, "b")),
            RunningCloud(tmp_path / "c"),
        ]
        cleanup.callback(lambda: [shutil.rmtree(seat) for seat in FALLBACK.glob(f"{name}-c-*")])
        name, first = Path(shared).name, clouds[0]
        for cloud, address in zip(clouds, cluster_addresses(3), strict=True):
            cleanup.callback(cloud.end)
            options = ["--name", f"{name}-{cloud.data.name}", "--cluster-listen", address]
            options += ["--proxies", "1", "--objectd-count", "1", "--devices", "1"]
            options += ["--without", "telemetry"]
            if cloud is first:
                first.up(*options)
                continue
            token = json.loads(first.command("node", "token", "--json"))
            options += ["--object-port", "0", "--api-port", "0", "--without", "compute"]
            cloud.command("node", "join", token["address"], "--token", token["token"], *options)
        first.command("ha", "enable")
        installations = [Installation(cloud.data) for cloud in clouds]
        parents = [seat_directory(each, record.read_record(each)).parent for each in installations]
        assert parents == [Path(shared, "a/ha/seats"), Path(shared, "b.ha"), FALLBACK]

        # After an orderly shutdown, any two nodes can start the database.
        for cloud in clouds:
            cloud.command("down")
        for cloud in clouds[:2]:
            cloud.command("up", "--detach")
        status = ("ha", "status", "--json")
        until(
            lambda: json.loads(first.command(*status, check=False))["verdict"] == "degraded",
            "the database",
            TIMEOUT_S,
        )
        clouds[2].command("backup", "create", "--output", str(tmp_path / "stopped.age"))
