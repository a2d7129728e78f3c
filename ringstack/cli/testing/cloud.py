"""A test cloud, with the operations of its control API."""

from __future__ import annotations

import asyncio
import io
import json
import os
import socket
import tempfile
from pathlib import Path
from typing import IO, Any
from urllib.parse import parse_qsl, urlsplit

import msgspec

from core.auth import keyring
from core.errors import Conflict, Refused
from core.http.client import Client
from core.installation import Installation, identity_url, local_url, object_url
from core.real import RealEnv
from ringstack.cli.cloud.apply_settings import resolve, save_file
from ringstack.cli.cloud.env import variables
from ringstack.cli.cloud.initial_resources import InitialResources
from ringstack.cli.testing import resources
from ringstack.machine.certificate import refresh_self_signed_certificate
from ringstack.machine.desired_config import desired_config
from ringstack.machine.init_data_dir import create_data_dir, new_password
from ringstack.machine.listener import listener_at
from ringstack.settings.initial import take_initial
from ringstack.settings.schema import SETTINGS, Values
from ringstack.supervisor.main import BACKLOG, lock
from ringstack.testing import faults, saved_state
from ringstack.testing.bucket_names import DELETED, ISOLATED, mark
from ringstack.testing.control import ControlRequest, Routes
from ringstack.testing.daemons import Daemons, skip_slow_disk_work

# Other values would let a test cloud reach a real cloud's database, disks, nodes or backups.
FIXED_SETTINGS: Values = {
    "backup.interval_hours": 0,
    "database": "",
    "cluster_listen": "",
    "initial_devices": 1,
    "proxy_count": 1,
    "node": "test",
    "without": ["compute"],
}
SIMULATED = (
    "Servers run no operating system.",
    "Networks and load balancers carry no traffic.",
    "Databases accept no connections, and Spark jobs execute no code.",
    "Data has one copy, is never synced to disk, and is deleted when the cloud stops.",
)


class _NewProject(msgspec.Struct, forbid_unknown_fields=True):
    roles: tuple[str, ...] = ("manager",)
    isolated: bool = False


def _listen(address: str, key: str, port: int) -> socket.socket:
    try:
        return listener_at(address, port, BACKLOG)
    except OSError as error:
        advice = f"choose another --{key.replace('_', '-')}, or omit it to get a free port"
        raise Conflict(
            "PortTaken", f"cannot listen on {address}:{port} ({error.strerror}): {advice}"
        ) from None


class TemporaryCloud:
    """A new cloud in an empty directory. `options` holds the settings from the command line."""

    def __init__(self, installation: Installation, options: Values, control_port: int) -> None:
        skip_slow_disk_work()
        self._installation, self._initial = installation, take_initial(os.environ)
        desired = resolve(installation, options | FIXED_SETTINGS)
        for key, value in desired.environment.items():
            if value != FIXED_SETTINGS.get(key, None if "backup" in key else value):
                text = f"a test cloud does not support {SETTINGS[key].variable}: unset it"
                raise Refused("NotForTests", text)
        address, listeners = desired.value("listen"), {}
        for name, key in (("proxy-0", "object_port"), ("apid", "api_port")):
            listeners[name] = _listen(address, key, desired.value(key) * desired.is_given(key))
            desired.add_options({key: listeners[name].getsockname()[1]})
        self.listener, self.token = _listen(address, "control_port", control_port), new_password()
        create_data_dir(installation, desired_config(desired), ("1",), self._initial.admin)
        save_file(installation, desired.file)
        refresh_self_signed_certificate(installation)
        lock(installation, reserve_space=False)
        for directory in (installation.keys, installation.object_keys):
            keyring.create(directory, RealEnv())
        self.daemons, self._empty = Daemons(installation, listeners, self.token), io.BytesIO()
        self.is_stopping = False

    def start(self) -> dict[str, Any]:
        """Start the daemons, create the first resources, and return the cloud's description."""
        installation, config = self._installation, self._installation.config()
        self.daemons.start()
        asyncio.run(resources.seed(installation))
        InitialResources(installation, self._initial).create()
        self._save(self._empty)
        description = {
            "pid": os.getpid(),
            "data": str(installation.data),
            "s3_url": object_url(config),
            "auth_url": f"{identity_url(config)}/v3",
            "control_url": local_url(config, self.listener.getsockname()[1]),
            "control_token": self.token,
            "simulated": SIMULATED,
            "env": variables(installation, installation.secrets()),
        }
        installation.test_cloud_file.write_text(json.dumps(description))
        return description

    def routes(self) -> Routes:
        """Return the routes of the control API."""
        relayed = ("GET /faults", "POST /faults", "DELETE /faults", "GET /history")
        return {
            "POST /projects": self._create_project,
            "DELETE /projects": self._delete_project,
            "POST /reset": lambda _: self._load(self._empty),
            "GET /state": lambda _: self._save(tempfile.TemporaryFile()),
            "PUT /state": lambda request: self._load(request.body),
            "POST /stop": self._stop,
            **dict.fromkeys(relayed, self._relay),
        }

    def _stop(self, _: ControlRequest) -> None:
        self.is_stopping = True

    def _create_project(self, request: ControlRequest) -> dict[str, Any]:
        project = msgspec.json.decode(request.body.read() or b"{}", type=_NewProject)
        user = asyncio.run(resources.create_project(self._installation, project.roles))
        if project.isolated:
            mark(self._installation.data, ISOLATED, user.account)
        return {
            "project_id": user.account.removeprefix("AUTH_"),
            "env": variables(self._installation, user),
        }

    def _delete_project(self, request: ControlRequest) -> None:
        query = urlsplit(request.target).query
        project_id = dict(parse_qsl(query)).get("project_id", "")
        if not project_id.isalnum():
            raise Refused("NoProject", "the request needs the query parameter project_id")
        self._relay(request._replace(target=f"/faults?{query}"))
        asyncio.run(resources.delete_project(self._installation, project_id))
        mark(self._installation.data, DELETED, f"AUTH_{project_id}")

    def _relay(self, request: ControlRequest) -> Any:
        config, headers = self._installation.config(), {"Authorization": f"Bearer {self.token}"}
        proxy = Client(local_url(config, config.object_port) + faults.PREFIX)
        reply = asyncio.run(
            proxy.call(request.method, request.target, request.body.read(), headers=headers)
        )
        if reply.status != 200:
            raise Refused("BadRule", (reply.json() or {}).get("error", "the request is malformed"))
        return reply.json()

    def _save(self, file: IO[bytes]) -> IO[bytes]:
        with self.daemons.frozen():
            saved_state.write(self._installation, file)
        return file

    def _load(self, file: IO[bytes]) -> None:
        installation, own = self._installation, self._installation.secrets()
        with tempfile.TemporaryDirectory(dir=installation.run) as staging:
            manifest = saved_state.unpack(file, installation.config().region, Path(staging))
            self.is_stopping = True  # If a step fails, no usable state remains.
            self.daemons.kill()
            saved_state.install(installation, manifest, Path(staging))
        self.daemons.start()
        if manifest.secrets != own:
            asyncio.run(resources.restore_credentials(installation, own))
            InitialResources(installation, self._initial).create()
        self.is_stopping = False
