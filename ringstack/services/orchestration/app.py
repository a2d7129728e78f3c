"""Definition of the orchestration service, with its Heat and CloudFormation APIs."""

from __future__ import annotations

from functools import partial

from authd.assignment.owners import is_owner_active, roles_of
from authd.identity_api import IamActions, IdentityAPI
from core.api import query_protocol
from core.api.app import ApiConventions, Authenticate
from core.api.route import PUBLIC, Route
from core.api.signed_query import signed_query_authenticator
from core.auth.identity_wire import KeyReply
from core.format_record import is_active
from core.http.client import Client
from core.installation import api_url, identity_url, local_url, object_url
from core.rpc.link import split_host
from core.rpc.mtls import Trust
from core.rpc.queue_client import QueueClient
from core.service.context import CatalogEntry, ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from ringstack.services.orchestration.api.configs import Configs
from ringstack.services.orchestration.api.deployments import Deployments
from ringstack.services.orchestration.api.discovery import Discovery
from ringstack.services.orchestration.api.resources import Resources
from ringstack.services.orchestration.api.snapshots import Snapshots
from ringstack.services.orchestration.api.stacks import Stacks
from ringstack.services.orchestration.api.template_info import TemplateInfo
from ringstack.services.orchestration.api.view import with_masked_credentials
from ringstack.services.orchestration.cloudformation import api
from ringstack.services.orchestration.containers import Containers
from ringstack.services.orchestration.fault import error_response
from ringstack.services.orchestration.messaging import SHARED_FORMAT, DaemonClient, Messaging
from ringstack.services.orchestration.migrations import SCHEMA
from ringstack.services.orchestration.resources.zaqar_transport import stack_owner_of
from ringstack.services.orchestration.rules import POLICY
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.worker import create_worker


def routes_of(service: Service) -> list[Route]:
    """Return all routes of the Orchestration API."""
    controllers = (
        Stacks(service),
        Resources(service),
        Snapshots(service),
        TemplateInfo(service),
        Configs(service),
        Deployments(service),
        Discovery(),
    )
    all_routes = [route for controller in controllers for route in controller.routes()]
    return [
        route._replace(handler=with_masked_credentials(service, route.handler))
        if route.method == "GET" and route.rule != PUBLIC
        else route
        for route in all_routes
    ]


async def open_service(context: ServiceContext) -> Service:
    """Create the orchestration service."""
    config, identity = context.config, context.require(IdentityAPI)
    has_peers = config.cluster_listen is not None
    containers = Containers(
        Client(local_url(config, config.object_port)),
        identity.issue_token,
        object_url(config),
        partial(_hosts_of, Trust(context.installation.identity)) if has_peers else tuple,
    )
    iam, queues = context.require(IamActions), context.find(QueueClient)
    messaging = Messaging(
        None if queues is None else DaemonClient(queues, api_url(config)),
        identity.issue_token,
        identity.account_number_of,
        identity.stack_users,
        api_url(config),
        f"{identity_url(config)}/v3",
        partial(is_active, context.installation, SHARED_FORMAT),
    )
    service = context.create(
        Service,
        POLICY,
        context.apps,
        roles_of,
        is_owner_active,
        containers,
        iam,
        messaging,
        config.region,
    )
    identity.stack_owner_lookups.append(partial(stack_owner_of, service))
    return service


def _hosts_of(trust: Trust) -> set[str]:
    members = trust.membership().members
    return {split_host(member.address.partition(":")[2])[0].lower() for member in members}


def _query_authenticator(context: ServiceContext, by_token: Authenticate) -> Authenticate:
    identity = context.require(IdentityAPI)
    user_key, any_key = identity.key_lookup(iam=False), identity.key_lookup()

    async def lookup(access: str, token: str) -> KeyReply | None:
        """Return a user's key, or a role session, with which an instance signals its stack."""
        if token and (session := await any_key(access, token)) is not None and session.role:
            return session
        return await user_key(access, token)

    return signed_query_authenticator(
        identity.now_us,
        lookup,
        scope=None,
        form_bytes_max=api.FORM_BYTES_MAX,
        by_token=by_token,
    )


API = ApiDefinition(
    "/orchestration",
    POLICY,
    routes_of,
    [CatalogEntry("orchestration", "heat", "/v1/$(project_id)s")],
    ApiConventions(error_response),
)
QUERY_API = ApiDefinition[Service](
    "/cloudformation",
    POLICY,
    lambda service: api.CloudFormation(service).routes(),
    [CatalogEntry("cloudformation", "heat-cfn")],
    ApiConventions(partial(query_protocol.error_response, api.NAMESPACE)),
    authenticator=_query_authenticator,
)
DEFINITION = ServiceDefinition(open_service, [API, QUERY_API], SCHEMA, create_worker)
