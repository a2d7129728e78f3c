"""The IAM and STS applications, which use the AWS query protocol.

Each API has a separate path prefix.

References: AWS Identity and Access Management API Reference, 2010-05-08; AWS Security Token Service
API Reference, 2011-06-15.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec

from authd.accounts import numbers
from authd.accounts.members import invalidate_permissions
from authd.identity_api import IamActions, IdentityAPI
from authd.service import Service as Authority
from core.api import audit, query_protocol
from core.api.app import SIGNER, ApiConventions, Authenticate
from core.api.call import ApiRequest, ApiResponse
from core.api.context import RequestContext
from core.api.fault import Fault
from core.api.query_protocol import COMMON_PARAMETER, FORM, XML, QueryFault, nested
from core.api.route import OWN, Route
from core.api.signed_query import CONTEXT, signed_query_authenticator
from core.auth.identity_wire import KeyReply
from core.auth.policy import Policy
from core.auth.service_token import on_behalf
from core.env import Env
from core.errors import NotFound, Refused
from core.observability.audit import AUDIT, DENIED, ERROR, SUCCESS
from core.observability.request_scope import INTERNAL, actor_of, current_request_id
from core.service.context import ServiceContext
from core.service.definition import ApiDefinition, ServiceDefinition
from ringstack.services.iam import entities, instance_profiles, keys, policies, sts
from ringstack.services.iam.operation import Operation
from ringstack.services.iam.request import IamRequest, Result, not_implemented
from ringstack.services.iam.rules import CHANGE, POLICY, SHOW

STATUSES = {
    "AccessDenied": 403,
    "DeleteConflict": 409,
    "EntityAlreadyExists": 409,
    "LimitExceeded": 409,
    "NoSuchEntity": 404,
}


class Service(NamedTuple):
    """The name, API version and operations of IAM or STS."""

    name: str
    version: str
    operations: Mapping[str, Operation]

    @property
    def namespace(self) -> str:
        """The XML namespace of the service's responses."""
        return f"https://{self.name}.amazonaws.com/doc/{self.version}/"


IAM = Service(
    "iam",
    "2010-05-08",
    entities.operations()
    | keys.operations()
    | policies.operations()
    | instance_profiles.OPERATIONS,
)
STS = Service("sts", "2011-06-15", sts.OPERATIONS)


class QueryApi:
    """Dispatcher for the actions of one service."""

    def __init__(self, identity_service: Authority, service: Service) -> None:
        self._identity_service = identity_service
        self._service = service

    def routes(self) -> list[Route]:
        """Return the single route. The action is a request parameter."""
        return [Route("POST", "/", OWN, self.dispatch, streams=True)]

    async def dispatch(self, call: ApiRequest) -> ApiResponse:
        """Run the action that the request names.

        Raises:
            QueryFault: The request is invalid or denied, or the action fails.
        """
        parameters = nested(call.request.context[FORM])
        action = str(parameters.get("Action", ""))
        if not action:
            raise QueryFault("MissingAction", "The request has no Action.")
        operation = self._service.operations.get(action)
        if operation is None:
            raise not_implemented(f"The action {action[:80]}")
        for name, value in parameters.items():
            if name not in operation.parameters and not COMMON_PARAMETER.fullmatch(name) and value:
                raise not_implemented(f"The parameter {name[:80]} of {action}")
        signer: KeyReply = call.request.context[SIGNER]
        if not signer.identity.project_id or signer.identity.access_limited:
            raise QueryFault(
                "AccessDenied", "Credentials with access rules cannot be used with this API.", 403
            )
        if self._service is IAM:
            _authorize(call, signer, action, parameters, changes=operation.writes)
        try:
            result = await self._run_operation(call, operation, signer, parameters)
        except Fault:
            raise
        except Refused as error:
            raise QueryFault(error.code, error.message, STATUSES.get(error.code, 400)) from None
        audit.note_result(call.request, result)
        headers = (XML, ("x-amzn-RequestId", call.request_id))
        namespace = self._service.namespace
        body = query_protocol.success_document(namespace, action, result, call.request_id)
        return ApiResponse(body, headers=headers)

    async def _run_operation(
        self,
        call: ApiRequest,
        operation: Operation,
        signer: KeyReply,
        parameters: Mapping[str, Any],
    ) -> Result:
        identity_service, context = self._identity_service, call.request.context[CONTEXT]
        account_number = signer.account_number or await self._assign_account_number(
            signer.identity.project_id
        )
        database = identity_service.database
        async with database.write() if operation.writes else database.read() as db:
            return await operation.handler(
                IamRequest(identity_service, db, signer, account_number, parameters, context)
            )

    async def _assign_account_number(self, project_id: str) -> str:
        """Assign an account number, and invalidate cached keys of the account."""
        async with self._identity_service.database.write() as db:
            account_number = await numbers.ensure_number(db, self._identity_service.env, project_id)
            await invalidate_permissions(db, project_id, self._identity_service.now_us())
        return account_number


def _authorize(
    call: ApiRequest, signer: KeyReply, action: str, parameters: Mapping[str, Any], *, changes: bool
) -> None:
    """Raise QueryFault unless the caller may perform the IAM action.

    Temporary keys, scoped keys, and keys created through a trust or an application credential are
    denied. They could otherwise create IAM users and keys that outlive or exceed them. Any key may
    call GetUser without a user name.
    """
    identity = signer.identity
    if action == "GetUser" and "UserName" not in parameters:
        return
    is_delegated = identity.trust_id or identity.application_credential_id or signer.ends_us
    if is_delegated or signer.is_scoped or not call.is_allowed(CHANGE if changes else SHOW):
        text = f"User: {identity.user_name} is not authorized to perform: iam:{action}"
        raise QueryFault("AccessDenied", text, 403)


async def run_for_stack(
    identity_service: Authority,
    policy: Policy,
    project_id: str,
    user_id: str,
    action: str,
    parameters: Mapping[str, Any],
) -> Mapping[str, Any]:
    """Run an IAM action for a stack, on behalf of an administrator.

    Raises:
        NotFound: The entity does not exist.
        Refused: The policy denies the action, or the action fails.
    """
    identity, operation = on_behalf(project_id, user_id, is_admin=True), IAM.operations[action]
    # Implied by the admin role.
    identity = msgspec.structs.replace(identity, roles=(*identity.roles, "manager"))

    def record(result: str, response: Result = None) -> None:
        if operation.writes:
            AUDIT.record(
                actor_of(identity, INTERNAL),
                audit.query_operation("iam", action, parameters, audit.created_ids(response)),
                result,
                identity_service.now_us(),
                parent_request_id=current_request_id(),
            )

    if not RequestContext(policy, identity).is_allowed(CHANGE if operation.writes else SHOW):
        record(DENIED)
        raise Refused("AccessDenied", f"the policy does not allow iam:{action}")
    try:
        async with identity_service.database.write() as db:
            account_number = await numbers.ensure_number(db, identity_service.env, project_id)
            if action.startswith("Create"):  # The account may have just received its number.
                await invalidate_permissions(db, project_id, identity_service.now_us())
            request = IamRequest(
                identity_service, db, KeyReply("", identity), account_number, parameters, {}
            )
            response = await operation.handler(request) or {}
    except Refused as error:
        record(ERROR)
        error_type = NotFound if error.code == "NoSuchEntity" else Refused
        raise error_type(error.code, error.message) from None
    record(SUCCESS, response)
    return response


class IamService(NamedTuple):
    """The state of the IAM and STS APIs, whose rows belong to the identity service."""

    env: Env
    policy: Policy
    identity_service: Authority


async def open_service(context: ServiceContext) -> IamService:
    """Create the state of the IAM and STS APIs, and provide `IamActions`."""
    identity_service, policy = context.require(Authority), context.policy(POLICY)
    context.provide(IamActions, partial(run_for_stack, identity_service, policy))
    return IamService(context.env, policy, identity_service)


def api_of(service: Service) -> ApiDefinition[IamService]:
    """Return the definition of the IAM or STS API, which accepts only signed requests."""

    def authenticator(context: ServiceContext, _by_token: Authenticate) -> Authenticate:
        identity = context.require(IdentityAPI)
        return signed_query_authenticator(
            identity.now_us, identity.key_lookup(), scope=service.name
        )

    return ApiDefinition(
        f"/{service.name}",
        POLICY,
        lambda iam: QueryApi(iam.identity_service, service).routes(),
        conventions=ApiConventions(partial(query_protocol.error_response, service.namespace)),
        authenticator=authenticator,
    )


DEFINITION = ServiceDefinition(open_service, [api_of(IAM), api_of(STS)])
