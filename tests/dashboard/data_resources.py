"""Database instances and Spark jobs for the console's tests, without real engines."""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from computed.agent.fake_hypervisor import FakeHypervisor
from core.sql import rows
from ringstack.services.managed_guests.contract import ENGINE_PROPERTY, VERSION_PROPERTY
from ringstack.services.managed_guests.simulated import healthy_report
from ringstack.services.managed_guests.tables import guest
from tests.dashboard.cloud_resources import CloudResources
from tests.dashboard.console_client import LoadedPage
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser
from tests.support.services.guest_harness import VERSIONS, FakeAgent

POLL_INTERVAL_S, POLLS_MAX = 0.1, 600
SPARK_TRUST = {
    "Statement": {
        "Effect": "Allow",
        "Principal": {"Service": "emr-serverless.amazonaws.com"},
        "Action": "sts:AssumeRole",
    }
}


def add_images(request: Callable[..., Any], upload: Callable[[str], Any]) -> None:
    """Create a placeholder for each engine's image. `upload` stores the data for an image ID."""
    [project] = request("GET", "/identity/v3/projects?name=service")["projects"]
    for engine, version in VERSIONS.items():
        image = {"name": engine, "owner": project["id"], "visibility": "private"}
        image |= {"disk_format": "raw", "container_format": "bare"}
        image |= {ENGINE_PROPERTY: engine, VERSION_PROPERTY: version}
        upload(request("POST", "/image/v2/images", image)["id"])


class FakeEngines:
    """The database engines of the guests on a fake host in the console harness."""

    def __init__(self, harness: ConsoleHarness, admin: ConsoleUser, host: FakeHypervisor) -> None:
        self._harness, self._admin, self._host = harness, admin, host
        self._apps = cast("Any", SimpleNamespace(apps={app.prefix: app for app in harness.apps}))
        add_images(
            lambda *arguments: harness.call_api(admin, *arguments).body,
            lambda image: admin.put(f"/console/image/{image}/file", bytes(512)),
        )

    async def _report(self) -> None:
        async with self._harness.database.read() as db:
            guests = await rows.filter_by(db, guest, is_deleting=False)
        for row in guests:
            if machine := self._host.machines.get(row["server_id"]):
                drive = json.loads(
                    base64.b64decode(machine.domain.config_drive["ringstack/guest.json"])
                )
                agent = FakeAgent(self._apps, row["id"], row["port_id"], drive["token"])
                if desired := await agent.fetch():
                    await agent.send_report(healthy_report(desired), "")
        await asyncio.sleep(POLL_INTERVAL_S)

    def change(self, path: str, **fields: str | list[str]) -> LoadedPage:
        """Submit a form that must succeed, and return the next page once it shows no transition."""
        page = self._admin.post(path, **fields)
        assert page.status == 200, page.main
        for _ in range(POLLS_MAX):
            self._harness.run(self._report())
            if not (page := self._admin.get(page.path)).values("//main//*[@class='is move']"):
                return page
        raise AssertionError(page.main)


def create_in_cloud(resources: CloudResources, name: str, argument: str) -> str:
    """Create an instance and a cancelled Spark job from placeholder images.

    Return the instance's ID. The instance never becomes active.
    """
    request = resources.api_request
    add_images(request, lambda image: request("PUT", f"/image/v2/images/{image}/file", bytes(512)))
    trust = json.dumps(SPARK_TRUST)
    role = resources.aws_client("iam").create_role(RoleName="jobs", AssumeRolePolicyDocument=trust)
    spark = resources.aws_client("emr-serverless")
    application = spark.create_application(name="reports", type="SPARK", releaseLabel="emr-7.5.0")
    submit = {"entryPoint": "s3://jobs/report.py", "entryPointArguments": [argument]}
    run = spark.start_job_run(
        applicationId=application["applicationId"],
        name=name,
        executionRoleArn=role["Role"]["Arn"],
        jobDriver={"sparkSubmit": submit},
    )
    spark.cancel_job_run(applicationId=run["applicationId"], jobRunId=run["jobRunId"])
    instance = {
        "name": name,
        "flavorRef": resources.id_of("flavor", "tiny"),
        "volume": {"size": 1},
        "nics": [{"net-id": resources.id_of("network", "private")}],
        "databases": [{"name": "orders"}],
        "users": [{"name": "app", "password": "secret", "databases": [{"name": "orders"}]}],
    }
    created = request("POST", "/database/v1.0/{own}/instances", {"instance": instance})
    return str(created["instance"]["id"])
