"""Construction of the orchestration service, its APIs and its worker."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

import msgspec
import sqlalchemy as sa

from apid.iam.app import run_for_stack
from apid.iam.rules import RULES as IAM_RULES
from authd.assignment import grants
from authd.authentication import authenticator
from authd.credential.access_keys import cached_key_lookup
from authd.identity import users
from authd.login.methods import find_user
from authd.login.scope import EntityRef
from authd.resource import domains, projects
from authd.service import Service as Authority
from core.api.app import App
from core.api.in_process_client import InProcessClient
from core.api.signed_query import signed_query_authenticator
from core.auth.policy import Policy
from core.auth.service_token import ServiceIdentity, on_behalf
from core.http.client import Client
from core.installation import Config, Installation, api_url, local_url, object_url
from core.jobs.worker import Worker
from core.sql import rows
from core.sql.database import Connection
from stackd.app import (
    PREFIX,
    QUERY_PREFIX,
    create_worker,
    make_app,
    make_query_app,
    prepare,
)
from stackd.cloudformation.api import FORM_BYTES_MAX
from stackd.containers import Containers
from stackd.rules import RULES
from stackd.service import Service

TYPE, QUERY_TYPE = "orchestration", "cloudformation"


@dataclass(frozen=True)
class OrchestrationParts:
    """The orchestration and CloudFormation APIs, the service and its worker."""

    app: App
    query_app: App
    service: Service
    worker: Worker[Service]


NONE, MEMBER = frozenset[str](), frozenset({"member"})


async def roles_of(db: Connection, project_id: str, user_id: str) -> frozenset[str]:
    """Return the roles with which a user can currently modify a project.

    The result is `{"member", "admin"}` for an administrator of this project. It is `{"member"}` for
    a member of this project, and for a user with the `admin` role on another scope. It is empty for
    all other users.
    """
    if await find_user(db, EntityRef(id=user_id)) is None:
        return NONE
    role_names = await _roles(db, user_id, "project", project_id)
    if "admin" in role_names:
        return MEMBER | {"admin"}
    if "member" in role_names:
        return MEMBER
    table = grants.TABLE
    scopes = sa.select(table.c.target, table.c.target_id).where(grants.applies_to_user(user_id))
    for target, target_id in await rows.fetch_tuples(db, scopes.distinct()):
        if "admin" in await _roles(db, user_id, target, target_id):
            return MEMBER
    return NONE


async def _roles(db: Connection, user_id: str, target: str, target_id: str) -> set[str]:
    """Return a user's role names on a target; none if the project is disabled."""
    if target == "project":
        project = await rows.by_id(db, projects.TABLE, target_id)
        if project is None or not project["enabled"]:
            return set()
        domain = await rows.by_id(db, domains.TABLE, project["domain_id"] or project["id"])
        if domain is None or not domain["enabled"]:
            return set()
    return {role["name"] for role in await grants.effective_roles(db, user_id, target, target_id)}


async def issue_stack_token(
    identity_service: Authority, tokens: ServiceIdentity, project_id: str, user_id: str
) -> str:
    """Issue a token with which a stack accesses the object store on behalf of the stack's owner.

    The token includes the names and domain IDs of the user and the project, because access policies
    may match on them.

    Raises:
        Unavailable: The database is unavailable.
    """
    identity = on_behalf(project_id, user_id)
    async with identity_service.database.read() as db:
        user = await rows.by_id(db, users.TABLE, user_id)
        project = await rows.by_id(db, projects.TABLE, project_id)
    if user is not None and project is not None:
        identity = msgspec.structs.replace(
            identity,
            user_name=user["name"],
            user_domain_id=user["domain_id"],
            project_name=project["name"],
            project_domain_id=project["domain_id"] or project["id"],
        )
    return tokens.issue(identity)


async def open_orchestration(
    identity_service: Authority, installation: Installation, config: Config, apps: InProcessClient
) -> OrchestrationParts:
    """Migrate the tables and build the orchestration service.

    The caller must run `worker.run_forever`.
    """
    policy = Policy(RULES, installation.policy / "orchestration.yaml")
    tokens = ServiceIdentity(identity_service.env, identity_service.keyring)
    object_client = Client(local_url(config, config.object_port))
    containers = Containers(
        object_client, partial(issue_stack_token, identity_service, tokens), object_url(config)
    )
    service = Service(
        identity_service.env,
        identity_service.database,
        policy,
        apps,
        roles_of,
        containers,
        partial(
            run_for_stack, identity_service, Policy(IAM_RULES, installation.policy / "iam.yaml")
        ),
        node=config.node,
        region=config.region,
    )
    await prepare(service)
    app = make_app(service, authenticator(identity_service, TYPE, PREFIX), api_url(config))
    by_token = authenticator(identity_service, QUERY_TYPE, QUERY_PREFIX)
    signed = signed_query_authenticator(
        identity_service.now_us,
        cached_key_lookup(identity_service, iam=False),
        scope=None,
        form_bytes_max=FORM_BYTES_MAX,
        by_token=by_token,
    )
    query_app = make_query_app(service, signed, api_url(config))
    return OrchestrationParts(app, query_app, service, create_worker(service))
