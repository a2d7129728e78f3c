"""A project that uses every service, and the runner of the services' workloads."""

from __future__ import annotations

import contextlib
import secrets
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any, NamedTuple

from tests.lifecycle.clients import TIMEOUT_S, AccessKey, Endpoint, Session, password_login
from tests.lifecycle.waiting import CANCELLED, until
from tests.support import tool_install
from tests.support.labs.metal_lab import SSH_OPTIONS

IDENTITY = "/identity/v3"
# Every password and payload contains this text, which must never cross the network unencrypted.
CONFIDENTIAL = "confidential-7f3a"
LOG_CHECK_S = 20
CONCURRENCY = 6  # All machines and their emulated guests may share two cores.
# The APIs do not show these fields of a request, or show them in another form.
UNCOMPARED_FIELDS = {
    *("archive_policy_name", "databases", "flavorRef", "force", "imageRef", "listeners"),
    *("networks", "nics", "secret", "user_data", "users", "volume_type"),
}
State = dict[str, Any]  # The IDs and the expected data of one workload.


def new_secret() -> str:
    """Return a unique text for a password or a payload."""
    return f"{CONFIDENTIAL}-{secrets.token_hex(6)}"


class Workload(NamedTuple):
    """The two functions of one service.

    Attributes:
        create: Creates resources with data. It may call `Tenant.state_of` for other services.
        verify: Reads the data back by using the resources. It also writes new data, and updates
            the state, so that the next call checks the writes of this stage.
    """

    create: Callable[[Tenant], State]
    verify: Callable[[Tenant, State], None]


class Tenant:
    """A new project with one user, both called `name`.

    `api` is the user's session and `admin` the administrator's. Both use `endpoint`, which is the
    last one of `endpoints`.
    """

    def __init__(self, name: str, endpoints: Sequence[Endpoint], parent: Path) -> None:
        self.name, self.password, self.directory = name, new_secret(), parent / name
        self.directory.mkdir()
        self._states: dict[str, Future[State]] = {}
        self._workloads: Mapping[str, Workload] = {}
        self._fields: dict[str, dict[str, Any]] = {}
        admin = endpoints[-1].administrator()
        self.project_id = admin.create(f"{IDENTITY}/projects", "project", name=name)["id"]
        user = admin.create(f"{IDENTITY}/users", "user", name=name, password=self.password)
        self.user_path = f"{IDENTITY}/users/{user['id']}"
        role_id = admin.id_of(f"{IDENTITY}/roles", "manager")
        admin.call(
            "PUT", f"{IDENTITY}/projects/{self.project_id}/users/{user['id']}/roles/{role_id}"
        )
        self.connect(endpoints)
        key = self.api.create(f"{self.user_path}/credentials/OS-EC2", "", tenant_id=self.project_id)
        self.access_key = AccessKey(key["access"], key["secret"])
        self._ssh_key = self.directory / "ssh-key"
        tool_install.run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._ssh_key)
        self.public_key = self._ssh_key.with_suffix(".pub").read_text()

    def connect(self, endpoints: Sequence[Endpoint]) -> None:
        """Log in again, given the endpoints of all running nodes."""
        self.endpoints, self.endpoint = endpoints, endpoints[-1]
        self.admin = self.endpoint.administrator()
        self.api = Session(self.endpoint, password_login(self.name, self.password, self.name))

    def aws(self, service: str) -> Any:
        """Return a boto3 client with the user's access key."""
        return self.endpoint.aws(service, self.access_key)

    def create(self, collection: str, kind: str, /, **fields: Any) -> str:
        """Create a permanent resource like `Session.create`, and return its ID.

        Each verification then checks that the API still shows the `fields`.
        """
        resource_id = str(self.api.create(collection, kind, **fields)["id"])
        path = f"{collection}/{resource_id}"
        self._fields[path] = {key: fields[key] for key in fields.keys() - UNCOMPARED_FIELDS}
        self._check_fields(path)
        return resource_id

    def _check_fields(self, path: str) -> None:
        fields = self._fields[path]
        assert _selection(self.api.show(path), fields) == fields, path

    def ssh(self, address: str, script: str) -> str:
        """Wait until a guest accepts the project's key, and return the output of a script."""
        options = (f"-o{option}" for option in SSH_OPTIONS)
        ssh = ["ssh", "-n", *options, "-i", str(self._ssh_key), f"root@{address}"]

        def accepts_key() -> bool:
            login = subprocess.run([*ssh, "true"], capture_output=True, check=False)
            return login.returncode == 0

        until(accepts_key, f"SSH at {address}", TIMEOUT_S)
        return tool_install.run(*ssh, f"set -e; {script}").strip()

    def state_of(self, service: str) -> State:
        """Wait until a service's workload has been created, and return its state."""
        return self._states[service].result()

    def create_all(self, workloads: Mapping[str, Workload]) -> None:
        """Create the workloads concurrently. Each may depend on the ones that precede it."""
        self._workloads = workloads
        with _thread_pool() as pool:
            for service, workload in workloads.items():
                self._states[service] = pool.submit(workload.create, self)
            self._supervise(self._states)

    def verify_all(self) -> None:
        """Verify the workloads concurrently."""
        for path in self._fields:
            self._check_fields(path)
        with _thread_pool() as pool:
            results = {
                service: pool.submit(workload.verify, self, self.state_of(service))
                for service, workload in self._workloads.items()
            }
            self._supervise(results)

    def _supervise(self, results: Mapping[str, Future[Any]]) -> None:
        """Wait for the workloads, and raise the first error of a workload or in a daemon's log."""
        while True:
            done, running = wait(results.values(), LOG_CHECK_S, FIRST_EXCEPTION)
            for endpoint in self.endpoints:
                endpoint.node.check_file_access()
            for service, result in results.items():
                if result in done and (error := result.exception()):
                    error.add_note(f"The workload of {service} failed in the project {self.name}.")
                    raise error
            if not running:
                return


def _selection(document: Any, fields: Any) -> Any:
    """Return a JSON value without the keys that `fields` lacks, at any depth."""
    if isinstance(document, dict) and isinstance(fields, dict):
        return {key: _selection(document.get(key), fields[key]) for key in fields}
    return document


@contextlib.contextmanager
def _thread_pool() -> Iterator[ThreadPoolExecutor]:
    """Provide a pool whose unfinished workloads are cancelled when the block ends."""
    pool = ThreadPoolExecutor(CONCURRENCY)
    try:
        yield pool
    finally:
        CANCELLED.set()
        pool.shutdown(cancel_futures=True)
        CANCELLED.clear()
