"""A harness served on a free port with real identity, for external client processes."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from typing import Any, TypeVar

from authd.bootstrap import BootstrapPlan, bootstrap
from core.api.app import error_response
from core.api.fault import Fault
from core.api.server import ApiServer
from core.http.server import Request, Response
from tests.support.services.compute_harness import ComputeHarness
from tests.support.services.identity_harness import basic_catalog, create_app, open_service

T = TypeVar("T")
REGION = "RegionOne"


class ServedHarness:
    """A served harness whose `env` holds the OpenStack client variables.

    `wait` runs a client in a thread while the harness serves its requests.
    """

    def __init__(self, harness: ComputeHarness, **services: str) -> None:
        self.harness = harness
        self._server = ApiServer(self._handle)
        port = harness.run(self._server.listen("127.0.0.1"))
        self.url = f"http://127.0.0.1:{port}"
        password = secrets.token_hex(16)
        self.env = {
            "OS_AUTH_URL": f"{self.url}/identity/v3",
            "OS_USERNAME": "admin",
            "OS_PASSWORD": password,
            "OS_PROJECT_NAME": "admin",
            "OS_USER_DOMAIN_NAME": "Default",
            "OS_PROJECT_DOMAIN_NAME": "Default",
            "OS_REGION_NAME": REGION,
            "OS_IDENTITY_API_VERSION": "3",
        }
        harness.run(self._open(password))
        for kind, path in services.items():
            self._offer(kind, self.url + path)

    async def _open(self, password: str) -> None:
        harness, policy = self.harness, self.harness.directory / "policy"
        authority = await open_service(
            harness.env,
            harness.database,
            harness.keyring,
            policy_file=policy / "identity.yaml",
            federation_file=policy / "federation.yaml",
        )
        plan = BootstrapPlan(
            admin_name="admin",
            admin_password=password,
            admin_project_name="admin",
            admin_project_id="a" * 32,
            access_key="ROOT" * 5,
            secret_key=password,
            demo_password=password,
            region=REGION,
            catalog=basic_catalog(f"{self.url}/identity", f"{self.url}/v1/AUTH_$(project_id)s"),
        )
        await bootstrap(authority, plan)
        harness.apps["/identity"] = create_app(authority, self.url)

    async def _handle(self, request: Request) -> Response:
        app = self.harness.apps.get("/" + request.path.split("/")[1])
        if app is None:
            return error_response(Fault(404, "There is no such service."))
        return await app.handle(request)

    def _offer(self, kind: str, url: str) -> None:
        """Register a service and its endpoints in the catalog."""
        service = self._create("services", {"service": {"type": kind, "name": kind}})["service"]
        for interface in ("public", "internal", "admin"):
            endpoint = {"service_id": service["id"], "interface": interface, "url": url}
            self._create("endpoints", {"endpoint": endpoint | {"region_id": REGION}})

    def _create(self, path: str, body: Any) -> Any:
        reply = self.harness.call("POST", f"/v3/{path}", body, who="admin", prefix="/identity")
        assert reply.status == 201, reply
        return reply.body

    def wait(self, function: Callable[[], T]) -> T:
        """Run a blocking function in a thread while serving requests; return its result."""
        result: T = self.harness.run(self.harness.loop.run_in_executor(None, function))
        return result

    def close(self) -> None:
        """Stop the server and close the harness."""
        self.harness.run(self._server.stop(0))
        self.harness.close()
