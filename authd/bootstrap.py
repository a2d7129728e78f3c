"""Initial data of a new cloud: a domain, projects, users, roles and the catalog.

Bootstrap runs at every start and adds only the data that a new database lacks. The catalog gets an
entry for each enabled service that has none. If the machine's address changes, the endpoints of the
cloud's services are updated. Other changes by an operator are never reverted.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

import sqlalchemy as sa

from authd import reserved
from authd.assignment import grants, roles
from authd.credential import credentials
from authd.default_endpoints import DEFAULT_URL, is_unmarked_default
from authd.identity import users
from authd.resource import domains, projects
from authd.service import Service
from authd.tables import catalog, project
from core.installation import Config
from core.service.context import CatalogEntry
from core.sql import rows
from core.sql.database import Connection

# Each role implies the next one.
PERSONAS = ("admin", "manager", "member", "reader")
OTHER_ROLES = ("service", "ResellerAdmin")
# Key in the `extra` column of a catalog service that `--without` has disabled.
SUSPENDED = "suspended"


class BootstrapPlan(NamedTuple):
    """The initial data for a cloud. IDs and passwords come from the installation's secrets."""

    admin_name: str
    admin_password: str
    admin_project_name: str
    admin_project_id: str
    access_key: str
    secret_key: str
    demo_password: str
    region: str
    catalog: Sequence[CatalogEntry]


async def bootstrap(service: Service, plan: BootstrapPlan) -> None:
    """Populate an empty database, and ensure that the reserved domain has the service project."""
    await _populate(service, plan)
    async with service.database.write() as db:
        await reserved.ensure(db, service.new_id(), plan.admin_project_id, service.now_us())


async def _populate(service: Service, plan: BootstrapPlan) -> None:
    """Populate an empty database in one transaction, unless another process did."""
    async with service.database.read() as db:
        if await _is_bootstrapped(db):
            return
    admin_hash = await service.hasher.hash_now(plan.admin_password)
    demo_hash = await service.hasher.hash_now(plan.demo_password)
    async with service.database.write() as db:
        if await _is_bootstrapped(db):
            return
        await domains.create(db, domains.new_row(domains.DEFAULT, "Default", "The default domain"))
        role_ids = await _create_roles(service, db)
        admin_id = await _create_user(service, db, plan.admin_name, admin_hash)
        demo_id = await _create_user(service, db, "demo", demo_hash)
        await _add_project(db, plan.admin_project_id, plan.admin_project_name)
        demo_project_id = service.new_id()
        await _add_project(db, demo_project_id, "demo")
        admin, demo = ("user", admin_id), ("user", demo_id)
        for target in (
            ("project", plan.admin_project_id),
            ("domain", domains.DEFAULT),
            ("system", "system"),
            ("project", demo_project_id),
        ):
            await grants.grant(db, admin, target, role_ids["admin"])
        # The cloud's owner may administer every object store account.
        admin_project = ("project", plan.admin_project_id)
        await grants.grant(db, admin, admin_project, role_ids["ResellerAdmin"])
        await grants.grant(db, demo, ("project", demo_project_id), role_ids["member"])
        await rows.update(db, users.TABLE, admin_id, {"default_project_id": plan.admin_project_id})
        await rows.update(db, users.TABLE, demo_id, {"default_project_id": demo_project_id})
        # The administrator's first S3 key is an ordinary EC2 credential.
        blob: credentials.Ec2Blob = {"access": plan.access_key, "secret": plan.secret_key}
        key = credentials.new_ec2_row(admin_id, plan.admin_project_id, blob)
        key["extra"] = {credentials.NAME: "ringstack env", credentials.CREATED: service.now_us()}
        await credentials.create(db, service.vault, key)
        await _create_catalog(service, db, plan)


async def _is_bootstrapped(db: Connection) -> bool:
    return await rows.by_id(db, project.project, domains.DEFAULT) is not None


async def register_services(service: Service, plan: BootstrapPlan) -> None:
    """Add the plan's missing services to the catalog, and enable its suspended services again.

    A service that an operator disabled through the API stays disabled.
    """
    planned_types = {entry.type for entry in plan.catalog}
    async with service.database.write() as db:
        service_rows = await rows.filter_by(db, catalog.service)
        for row in service_rows:
            if row["type"] in planned_types and SUSPENDED in row["extra"]:
                extra = {key: value for key, value in row["extra"].items() if key != SUSPENDED}
                await rows.update(db, catalog.service, row["id"], {"enabled": True, "extra": extra})
        for entry in plan.catalog:
            if all(row["type"] != entry.type for row in service_rows):
                await _add_service(service, db, plan.region, *entry)


async def suspend_services(db: Connection, service_types: Collection[str]) -> None:
    """Disable the catalog services of these types, until `register_services` enables them.

    Their IDs, endpoints and limits are kept.
    """
    for row in await rows.filter_by(db, catalog.service, enabled=True):
        if row["type"] in service_types:
            extra = {**row["extra"], SUSPENDED: True}
            await rows.update(db, catalog.service, row["id"], {"enabled": False, "extra": extra})


async def update_endpoint_address(
    identity_service: Service, plan: BootstrapPlan, former: Collection[str]
) -> None:
    """Update the endpoints that point to a `former` HOST:PORT of this cloud.

    Other endpoints were set by an operator and stay unchanged.
    """
    planned = {entry.type: entry.url for entry in plan.catalog}
    endpoint, service = catalog.endpoint, catalog.service
    joined = endpoint.join(service, service.c.id == endpoint.c.service_id)
    statement = sa.select(endpoint.c.id, endpoint.c.url, service.c.type).select_from(joined)
    async with identity_service.database.read() as db:
        endpoints = await rows.fetch_tuples(
            db, statement.where(endpoint.c.region_id == plan.region)
        )
    new_urls = {
        endpoint_id: planned[service_type]
        for endpoint_id, url, service_type in endpoints
        if service_type in planned and is_at_former_address(url, planned[service_type], former)
    }
    if new_urls:
        async with identity_service.database.write() as db:
            for endpoint_id, url in new_urls.items():
                await rows.update(db, endpoint, endpoint_id, {"url": url})


async def mark_default_endpoints(service: Service, plan: BootstrapPlan, config: Config) -> None:
    """Mark the endpoints at this node's own addresses, so that every node renders them at its own.

    See `authd.default_endpoints`.
    """
    planned = {entry.type: entry.url for entry in plan.catalog}
    public_urls = (config.public_url, config.public_object_url)
    async with service.database.write() as db:
        urls = {
            row["id"]: planned.get(row["type"]) for row in await rows.filter_by(db, catalog.service)
        }
        for row in await rows.filter_by(db, catalog.endpoint, region_id=plan.region):
            url = urls[row["service_id"]]
            if url is not None and is_unmarked_default(row, url, config.former, public_urls):
                extra = {**row["extra"], DEFAULT_URL: row["url"]}
                await rows.update(db, catalog.endpoint, row["id"], {"extra": extra})


def is_at_former_address(current: str, planned: str, former: Collection[str]) -> bool:
    """Return True if the endpoint URL `current` still uses an earlier address of this cloud. Pure.

    That is the case if its HOST:PORT is in `former`, and it differs from the expected URL `planned`
    in scheme or HOST:PORT but not in path.
    """
    old, new = urlsplit(current), urlsplit(planned)
    address_differs = (old.scheme, old.netloc) != (new.scheme, new.netloc)
    return old.path == new.path and old.netloc in former and address_differs


async def _add_project(db: Connection, project_id: str, name: str) -> None:
    await projects.create(db, projects.new_row(project_id, domains.DEFAULT, name))


async def _create_roles(service: Service, db: Connection) -> dict[str, str]:
    ids: dict[str, str] = {}
    for name in (*PERSONAS, *OTHER_ROLES):
        ids[name] = service.new_id()
        await roles.create(
            db,
            {
                "id": ids[name],
                "domain_id": "",
                "name": name,
                "description": None,
                "options": {"immutable": True},
                "extra": {},
            },
        )
    for prior, implied in itertools.pairwise(PERSONAS):
        await rows.insert(
            db, roles.IMPLIED, {"prior_role_id": ids[prior], "implied_role_id": ids[implied]}
        )
    return ids


async def _create_user(service: Service, db: Connection, name: str, hashed: str) -> str:
    user_id, now_us = service.new_id(), service.now_us()
    await users.create(db, users.new_row(user_id, domains.DEFAULT, name, now_us))
    await users.set_password(db, user_id, hashed, now_us=now_us, self_service=False)
    return user_id


async def _create_catalog(identity_service: Service, db: Connection, plan: BootstrapPlan) -> None:
    await rows.insert(
        db,
        catalog.region,
        {"id": plan.region, "parent_region_id": None, "description": "", "extra": {}},
    )
    for service in plan.catalog:
        await _add_service(identity_service, db, plan.region, *service)


async def _add_service(
    service: Service, db: Connection, region: str, service_type: str, name: str, url: str
) -> None:
    """Add a service with its public, internal and admin endpoints."""
    service_id = service.new_id()
    await rows.insert(
        db,
        catalog.service,
        {"id": service_id, "type": service_type, "enabled": True, "extra": {"name": name}},
    )
    for interface in ("public", "internal", "admin"):
        endpoint: catalog.EndpointRow = {
            "id": service.new_id(),
            "service_id": service_id,
            "region_id": region,
            "interface": interface,
            "url": url,
            "enabled": True,
            "extra": {},
        }
        await rows.insert(db, catalog.endpoint, endpoint)
