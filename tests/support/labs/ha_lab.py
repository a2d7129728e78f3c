"""A cloud of three or more machines on one host, for high availability tests.

    with HaLab(tmp_path, hosts="fake") as lab:
        first, second, third = lab.nodes
        first.command("ha", "enable")
        first.power_off()
        second.api().call("GET", "/network/v2.0/networks")

Each machine is a network namespace and a directory. Inside the `with` block, the calling thread and
its new threads and processes are in the clients' namespace. They reach every machine's address, but
no package registry, so install tools first.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal, Self

import requests

from core.rpc.mtls import Trust
from core.runtime.netns import host_namespace, list_namespaces
from ringstack.cli.api_client import VERSIONS
from ringstack.cli.cloud.env import variables
from ringstack.image_builder import image as guest_image
from ringstack.machine import compute_prerequisites
from ringstack.noded.shared_keys import SharedKeys
from sim.chaos.cluster import LiveCluster
from sim.chaos.network import Network, ip, kill, pids_in, remove_namespace, set_namespace
from sim.chaos.node import API_PORT, OBJECT_PORT, LiveNode
from tests.support import preloaded, tool_install
from tests.support.labs import ha_cleanup
from tests.support.labs.two_node_lab import until
from tests.support.running_cloud import BIN, RunningCloud

__all__ = ["Api", "HaLab", "Machine", "until"]

COMMAND_TIMEOUT_S = 600.0
Hosts = Literal["none", "fake", "real"]


class Api:
    """An administrator's session with the OpenStack APIs at one address."""

    def __init__(self, url: str, token: str, project_id: str) -> None:
        self.url, self.token, self.project_id = url, token, project_id

    @classmethod
    def log_in(cls, url: str, credentials: Mapping[str, str]) -> Api:
        """Log in with the password in the variables of `ringstack env`. Raises for an error."""
        domain = {"domain": {"id": "default"}}
        user = {"name": credentials["OS_USERNAME"], "password": credentials["OS_PASSWORD"]}
        identity = {"methods": ["password"], "password": {"user": user | domain}}
        scope = {"project": {"name": credentials["OS_PROJECT_NAME"], **domain}}
        body: dict[str, Any] = {"auth": {"identity": identity, "scope": scope}}
        response = requests.post(f"{url}/identity/v3/auth/tokens", json=body, timeout=60)
        response.raise_for_status()
        project_id = response.json()["token"]["project"]["id"]
        return cls(url, response.headers["X-Subject-Token"], project_id)

    def at(self, machine: Machine) -> Api:
        """Return a session with the same token at another machine."""
        return Api(machine.api_url, self.token, self.project_id)

    def request(
        self, method: str, path: str, body: Any = None, **options: Any
    ) -> requests.Response:
        """Send a request, and return any response. `options` are those of `requests.request`."""
        headers = {"X-Auth-Token": self.token, **VERSIONS.get(path.split("/")[1], {})}
        options = {"timeout": 60, **options, "headers": headers | options.get("headers", {})}
        return requests.request(method, self.url + path, json=body, **options)

    def call(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Send a request, assert that it succeeds, and return its JSON body or None."""
        response = self.request(method, path, body, **options)
        assert response.ok, f"{method} {self.url}{path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    def id_of(self, path: str, name: str) -> str:
        """Return the ID of the resource with the given name in a collection."""
        resources = self.call("GET", f"{path}?name={name}")[path.rpartition("/")[2]]
        return next(str(resource["id"]) for resource in resources if resource["name"] == name)


class Machine(LiveNode):
    """One machine of the lab. `directory` stands for its disks, and holds its data directory."""

    def __init__(self, lab: HaLab, number: int) -> None:
        self.directory = lab.root / f"n{number}"
        self.directory.mkdir()
        super().__init__(lab.network, number, number % lab.zones + 1, self.directory / "data")
        self.cloud = RunningCloud(self.installation.data, lab.network.command(number))
        self.api_url = f"http://{self.address}:{API_PORT}"
        self.object_url = f"http://{self.address}:{OBJECT_PORT}"
        self._lab = lab
        self._programs: list[subprocess.Popen[bytes]] = []
        self._write_faults()

    def __repr__(self) -> str:
        return self.name

    def command(self, *arguments: str, timeout_s: float = COMMAND_TIMEOUT_S) -> str:
        """Run `ringstack ...` here and return both its outputs. Raises Unavailable on failure."""
        return super().command(*arguments, timeout_s=timeout_s)

    def json(self, *arguments: str) -> Any:
        """Run a command with `--json`, and parse its standard output."""
        return json.loads(self.cloud.command(*arguments, "--json"))

    def spawn(self, name: str, *command: str | Path) -> None:
        """Start a program that ends with this machine, and logs to `NAME.log` in `directory`."""
        with (self.directory / f"{name}.log").open("ab") as log:
            line = self.network.command(self.number, *map(str, command))
            self._programs.append(
                subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            )

    def api(self) -> Api:
        """Log in to this machine's APIs as the administrator."""
        return Api.log_in(self.api_url, self._lab.credentials)

    def client(self, *command: str | Path, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run `openstack`, `aws` or another client outside the cloud, against this machine."""
        environment = {
            **self._lab.credentials,
            "OS_AUTH_URL": f"{self.api_url}/identity/v3",
            "AWS_ENDPOINT_URL": self.object_url,
            "ST_AUTH": f"{self.object_url}/auth/v1.0",
            "PATH": self._lab.client_path(),
            "HOME": str(self._lab.root),
        }
        result = subprocess.run(
            [*map(str, command)],
            env=environment,
            cwd=self._lab.root,
            capture_output=True,
            text=True,
            check=False,
            timeout=COMMAND_TIMEOUT_S,
        )
        assert not check or result.returncode == 0, f"{command}\n{result.stdout}\n{result.stderr}"
        return result

    def finish_start(self) -> None:
        super().finish_start()
        self.start_fake_host()

    def start_fake_host(self) -> None:
        """Start this machine's fake compute host, if the lab uses them and it is not running."""
        if self._lab.hosts == "fake" and not self.pids_of("computed.fakehost"):
            data = self.installation.data
            self.spawn("fakehost", sys.executable, "-m", "computed.fakehost", "--data", data)

    def pids(self) -> list[int]:
        """Return the IDs of all processes, including those in the tenant networks' namespaces."""
        inner = [pid for name in self._inner_namespaces() for pid in pids_in(name)]
        return [pid for pid in (*super().pids(), *inner) if pid != os.getpid()]

    def pids_of(self, text: str) -> list[int]:
        """Return the IDs of the processes whose command line contains `text`."""
        matching = []
        for pid in self.pids():
            with contextlib.suppress(OSError):  # The process has exited.
                if text.encode() in Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" "):
                    matching.append(pid)
        return matching

    def _inner_namespaces(self) -> list[str]:
        return list_namespaces(host_namespace(self.installation))

    # -- Faults -----------------------------------------------------------------------------------

    def power_off(self) -> None:
        """Kill every process without a packet leaving, and discard added addresses and networks."""
        self.cut_off()
        self.freeze()  # Otherwise a process could react to the death of another.
        self.kill()
        while self._programs:
            self._programs.pop().wait()
        for name in self._inner_namespaces():
            remove_namespace(name)
        namespace = self.network.namespace(self.number)
        for entry in json.loads(ip(f"-n {namespace} -j addr show dev eth0"))[0]["addr_info"]:
            if entry["family"] == "inet" and entry["local"] != self.address:
                ip(f"-n {namespace} addr del {entry['local']}/{entry['prefixlen']} dev eth0")

    def power_on(self) -> None:
        """Reconnect the machine, and run `ringstack up`."""
        self.reconnect()
        self.start()

    def freeze(self) -> None:
        """Stop every process. The kernel still accepts connections and acknowledges data."""
        stopped: set[int] = set()
        while running := set(self.pids()) - stopped:
            for pid in running:
                kill(pid, signal.SIGSTOP)
            stopped |= running

    def thaw(self) -> None:
        """Continue every process."""
        self.resume()

    def cut_off(self) -> None:
        """Disconnect the machine from the other machines and the clients."""
        self.network.unplug(self.number)

    def reconnect(self) -> None:
        """Undo `cut_off`."""
        self.network.plug(self.number)

    def delete_disks(self) -> None:
        """Power the machine off, and delete all its files."""
        self.power_off()
        self.save_logs()
        shutil.rmtree(self.directory)
        self.directory.mkdir()
        self._write_faults()

    def save_logs(self) -> None:
        """Append this machine's logs to the files in the lab's log directory."""
        target = self._lab.logs / self.name
        target.mkdir(parents=True, exist_ok=True)
        for path in self.directory.rglob("*.log"):
            with (target / path.name).open("ab") as saved:
                saved.write(path.read_bytes())


class HaLab(LiveCluster):
    """A running cloud whose machines are `nodes`, named n0, n1 and so on. n0 created the cloud.

    Args:
        logs: The directory that receives the machines' logs at the end. Pass `tmp_path`, which
            pytest keeps if the test fails.
        nodes: The number of machines. With 0, the test creates the cloud after `add_machine`.
        hosts: "fake" runs a compute host without guests on each machine, for servers with
            `"networks": "none"`. "real" runs the compute and network agents.
        database: The URL from `PostgresServer.new_database`. The default is SQLite on n0.
        settings: Settings by dotted key, for the `ringstack.toml` of every machine.
    """

    nodes: list[Machine]  # type: ignore[assignment]

    def __init__(
        self,
        logs: Path,
        *,
        nodes: int = 3,
        hosts: Hosts = "none",
        database: str = "",
        settings: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(Path(), nodes=3, zones=3, devices=1)
        self.initial_node_count = nodes
        self.logs, self.hosts, self.database = logs, hosts, database
        self.settings = settings or {}
        self.credentials: dict[str, str] = {}  # The variables of `ringstack env`.
        self._client_commands: Path | None = None
        self._exit = contextlib.ExitStack()

    def __enter__(self) -> Self:
        if self.hosts == "real":
            with tool_install.install_lock():
                compute_prerequisites.install()
                guest_image.install_tools()
                guest_image.ensure_image()
        with contextlib.ExitStack() as stack:
            # Unlike pytest's directories, this one is short and open to the database's user.
            self.root = Path(tempfile.mkdtemp(prefix="ha-", dir="/tmp"))
            self.root.chmod(0o755)
            stack.enter_context(ha_cleanup.guard(self.root))
            self.network.start()
            stack.callback(self._end)
            enter_hub(self.network, stack)
            if self.initial_node_count:
                self._create_cloud()
            self._exit = stack.pop_all()
        return self

    def __exit__(self, *exc: object) -> None:
        self._exit.close()

    def _end(self) -> None:
        for machine in self.nodes:
            machine.power_off()
            machine.save_logs()
        self.network.stop()

    def _create_cloud(self) -> None:
        first = self.add_machine()
        if self.hosts == "real":  # The first start stores the guest image, with no other node.
            self.configure(first)
            database = ("--database", self.database) if self.database else ()
            first.command("up", "--detach", *self.node_options(first, devices=3), *database)
            for _ in range(1, self.initial_node_count):
                self.add_node()
            first.command("ring", "apply")
        else:  # Writing the results of `node join` and `ring apply` directly is much faster.
            for _ in range(1, self.initial_node_count):
                self.add_machine()
            self._install()
            for machine in self.nodes:
                self.configure(machine)
            self.start_nodes(list(self.nodes))
        until(self._nodes_agree, "the exchange of keys")
        self.read_credentials(first)

    def _nodes_agree(self) -> bool:
        """Return True if all nodes have the same keys and the same membership list."""
        installations = [machine.installation for machine in self.nodes]
        keys = {SharedKeys(installation).digest() for installation in installations}
        versions = {Trust(node.identity).membership().version for node in installations}
        return len(keys) == len(versions) == 1

    def configure(self, machine: Machine) -> None:
        """Write the lab's `settings` to a machine's settings file."""
        if self.settings:
            machine.installation.data.mkdir(exist_ok=True, mode=0o700)
            machine.cloud.configure(self.settings)

    def read_credentials(self, machine: Machine) -> None:
        """Set `credentials` from a machine's data directory."""
        self.credentials = variables(machine.installation, machine.installation.secrets())

    def add_machine(self) -> Machine:
        """Add a machine with empty disks, which is not yet a node of the cloud."""
        self.nodes.append(Machine(self, self.network.add_node()))
        return self.nodes[-1]

    def add_node(self, via: Machine | None = None) -> Machine:
        """Add a machine with `node join`, using a token of `via` or n0. Its device is staged."""
        token = (via or self.nodes[0]).json("node", "token")
        machine = self.add_machine()
        self.configure(machine)
        options = self.node_options(machine)
        machine.command("node", "join", token["address"], "--token", token["token"], *options)
        machine.start_fake_host()
        return machine

    def node_options(self, machine: Machine, devices: int = 1) -> list[str]:
        """Return a machine's options for its first `up` or its `node join`."""
        options = list(self._node_options(machine))
        options[options.index("--devices") + 1] = str(devices)
        if self.hosts == "real":
            position = options.index("--without")
            del options[position : position + 2]
        return options

    def machine(self, name: str) -> Machine:
        """Return the machine with a node name."""
        return next(machine for machine in self.nodes if machine.name == name)

    def others(self, machine: Machine) -> list[Machine]:
        """Return the running machines other than `machine`."""
        return [other for other in self.nodes if other is not machine and other.up]

    def client_path(self) -> str:
        """Return a PATH whose `openstack` and `aws` start quickly, in the clients' namespace."""
        if self._client_commands is None:  # The session's shared loader is in another namespace.
            self._client_commands = preloaded.commands.__wrapped__()
        return f"{self._client_commands}:{BIN}:{os.environ['PATH']}"


def enter_hub(network: Network, stack: contextlib.ExitStack) -> None:
    """Move this thread into the clients' namespace until `stack` closes."""
    original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    stack.callback(os.close, original)
    stack.callback(set_namespace, original)
    network.enter_hub()
