"""Construction and bootstrap of the identity service that the other services use."""

from __future__ import annotations

from apid.operate.app import PREFIX as OPERATE_PREFIX
from authd.app import PREFIX, open_service
from authd.bootstrap import BootstrapPlan, add_new_services, bootstrap, update_endpoint_address
from authd.service import Service
from blockd.app import PREFIX as VOLUME_PREFIX
from computed.app import PREFIX as COMPUTE_PREFIX
from computed.placement.app import PREFIX as PLACEMENT_PREFIX
from core.auth import keyring as keys
from core.auth.keyring import Keyring
from core.env import Env
from core.installation import Config, Installation, Secrets, api_url, object_url
from core.rpc.mtls import Trust
from core.sql.database import Database
from imaged.app import PREFIX as IMAGE_PREFIX
from meterd.alarms.app import PREFIX as ALARMING_PREFIX
from meterd.metrics.app import PREFIX as METRIC_PREFIX
from meterd.prometheus.app import PREFIX as SERIES_PREFIX
from networkd.app import PREFIX as NETWORK_PREFIX
from stackd.app import PREFIX as ORCHESTRATION_PREFIX
from stackd.app import QUERY_PREFIX as CLOUDFORMATION_PREFIX


def bootstrap_plan(config: Config, secrets: Secrets) -> BootstrapPlan:
    """Return a new cloud's initial identity data: credentials, region and endpoint URLs."""
    project_name, _, admin_name = secrets.user.partition(":")
    api = api_url(config)
    return BootstrapPlan(
        admin_name=admin_name,
        admin_password=secrets.key,
        admin_project_name=project_name,
        admin_project_id=secrets.account.removeprefix("AUTH_"),
        access_key=secrets.access_key,
        secret_key=secrets.secret_key,
        demo_password=secrets.demo_key or secrets.key,
        region=config.region,
        identity_url=f"{api}{PREFIX}",
        object_url=f"{object_url(config)}/v1/AUTH_$(project_id)s",
        image_url=f"{api}{IMAGE_PREFIX}",
        volume_url=f"{api}{VOLUME_PREFIX}/v3",
        network_url=f"{api}{NETWORK_PREFIX}",
        compute_url=f"{api}{COMPUTE_PREFIX}/v2.1",
        placement_url=f"{api}{PLACEMENT_PREFIX}",
        orchestration_url=f"{api}{ORCHESTRATION_PREFIX}/v1/$(project_id)s",
        cloudformation_url=f"{api}{CLOUDFORMATION_PREFIX}",
        metric_url=f"{api}{METRIC_PREFIX}",
        series_url=f"{api}{SERIES_PREFIX}",
        alarming_url=f"{api}{ALARMING_PREFIX}",
        operate_url=f"{api}{OPERATE_PREFIX}/v1",
    )


def is_single_node(installation: Installation, config: Config) -> bool:
    """Return True if this is the cloud's only node."""
    if config.cluster_listen is None:
        return True
    return len(Trust(installation.identity).membership().members) == 1


async def open_identity(
    env: Env, database: Database, installation: Installation, config: Config, secrets: Secrets
) -> Service:
    """Migrate the tables, bootstrap a new cloud and return the identity service."""
    keys.create(installation.keys, env)
    keyring = Keyring(installation.keys)
    keyring.load()
    service = await open_service(
        env,
        database,
        keyring,
        policy_file=installation.policy / "identity.yaml",
        federation_file=installation.data / "federation.yaml",
    )
    plan = bootstrap_plan(config, secrets)
    await bootstrap(service, plan)
    await add_new_services(service, plan)
    if is_single_node(
        installation, config
    ):  # Several nodes may serve one catalog, each at a different address.
        await update_endpoint_address(service, plan, config.former)
    return service
