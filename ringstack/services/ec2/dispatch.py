"""The execution of one EC2 request: parsing, authorization, the transaction and errors."""

from __future__ import annotations

import itertools
from functools import cache, partial
from typing import Any

import msgspec

from core.api import audit
from core.api.call import ApiRequest, ApiResponse
from core.api.context import RequestContext
from core.api.in_process_client import error_of
from core.api.query_protocol import FORM, QueryFault
from core.errors import Forbidden, Refused
from core.fair_scheduler import pause_if_due
from core.json_types import JsonObject
from core.sql.deadline import TOO_LONG
from ringstack.services.ec2 import client_tokens
from ringstack.services.ec2.actions.base import Ec2Request
from ringstack.services.ec2.actions.instance_profiles import may_pass_role
from ringstack.services.ec2.actions.registry import ACTIONS
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.protocol.model import load_model
from ringstack.services.ec2.protocol.request import parse_request, reject_unsupported
from ringstack.services.ec2.protocol.response import XML, result_elements, success_document
from ringstack.services.ec2.protocol.shapes import Model
from ringstack.services.ec2.rules import CHANGE, DESCRIBE
from ringstack.services.ec2.service import Service

CALLS_MAX = 3000  # OpenStack requests in one transaction, for which all other writers wait.
# EC2's codes for the errors of the OpenStack APIs that a handler did not translate.
GENERIC_CODES = {
    "NotFound": "InvalidParameterValue",
    "Conflict": "IncorrectState",
    "Refused": "InvalidParameterValue",
    TOO_LONG: "InvalidRequest",
}


@cache
def service_model() -> Model:
    """Return the model of the implemented actions. The first call takes about 0.1 s."""
    return load_model(ACTIONS)


async def dispatch(service: Service, call: ApiRequest) -> ApiResponse:
    """Run the action that a request names.

    Raises:
        QueryFault: The request is invalid or denied, or the action fails.
    """
    form = call.request.context[FORM]
    name, model = form.get("Action", ""), service_model()
    if not name:
        raise QueryFault("MissingAction", "The request must contain the parameter Action")
    if name not in model.operations:
        text = f"The action {name[:80]} is not valid for this web service."
        raise QueryFault("InvalidAction", text)
    if name not in ACTIONS:
        raise QueryFault("UnsupportedOperation", f"The action {name} is not supported.")
    only_reads = name.startswith(("Describe", "Get"))
    identity, rule = call.identity, DESCRIBE if only_reads else CHANGE
    # Access rules name OpenStack paths, which the in-process calls would bypass.
    if identity.access_limited or not identity.project_id or not call.is_allowed(rule):
        text = f"You are not authorized to perform this operation: ec2:{name}."
        raise QueryFault("UnauthorizedOperation", text, 403)
    try:
        parameters = parse_request(model, name, form)
        reject_unsupported(name, parameters, f"DryRun ClientToken {ACTIONS[name].parameters}")
        request = await _request_of(service, call, parameters, only_reads=only_reads)
        if prepare := ACTIONS[name].prepare:
            await prepare(request)
        run = partial(_run_handler, name, request)
        if only_reads:
            elements = await run()
            _end_dry_run(parameters)
        else:
            with audit.unless_refused():
                async with service.database.shared_transaction() as db:
                    elements = await client_tokens.run_once(db, name, request, run)
                    _end_dry_run(parameters)
    except QueryFault:
        raise
    except Refused as error:
        raise _fault_of(error) from None
    headers = (XML, ("x-amzn-RequestId", call.request_id))
    return ApiResponse(success_document(name, elements, call.request_id), headers=headers)


async def _run_handler(name: str, request: Ec2Request) -> str:
    result = await ACTIONS[name].handler(request)
    if created := _ids_in(result):
        request.call.request.context[audit.RESOURCE_ID] = ",".join(created[: audit.IDS_MAX])
    parts = []
    for part in result_elements(service_model(), name, result):
        parts.append(part)
        await pause_if_due()
    return "".join(parts)


def _ids_in(value: Any, depth: int = 2) -> list[str]:
    """Return the first ID of each resource in a result, for the audit log."""
    if isinstance(value, list):
        return [resource_id for item in value for resource_id in _ids_in(item, depth)]
    if not isinstance(value, dict) or not depth:
        return []
    names = (
        name for name in value if name.endswith("Id") and name not in {"OwnerId", "ReservationId"}
    )
    if direct_id := next((value[name] for name in names if value[name]), None):
        return [str(direct_id)]
    return _ids_in(list(value.values()), depth - 1)


def _end_dry_run(parameters: JsonObject) -> None:
    """Raise the fault that reports a successful dry run, which also rolls its changes back."""
    if parameters.get("DryRun"):
        text = "Request would have succeeded, but DryRun flag is set."
        raise QueryFault("DryRunOperation", text, 412)


async def _request_of(
    service: Service, call: ApiRequest, parameters: JsonObject, *, only_reads: bool
) -> Ec2Request:
    # An account is one project. The admin role would show and change other projects' resources.
    roles = set(call.identity.roles)
    if "admin" in roles:
        roles |= {"member", "reader"}
    identity = msgspec.structs.replace(
        call.identity, roles=tuple(sorted(roles - {"admin", "service"}))
    )
    context = RequestContext(service.policy, identity, request_id=call.request_id)
    calls = itertools.count(1)

    async def send(method: str, target: str, body: Any = None, *, version: str = "") -> Any:
        if not only_reads and next(calls) > CALLS_MAX:
            text = "The request changes too many resources. Split it into smaller requests."
            raise QueryFault("InvalidRequest", text)
        status, response = await service.apps.request(
            context, method, target, body, version=version
        )
        if status >= 400:
            raise error_of(status, response)
        return response

    account_number = await service.account_number_of(identity.project_id)
    may_pass = partial(may_pass_role, call, account_number)
    cloud = Cloud(send, service, identity.project_id, identity.user_id, service.region, may_pass)
    return Ec2Request(parameters, cloud, account_number, service, call)


def _fault_of(error: Refused) -> QueryFault:
    if error.code == "OverQuota":
        return QueryFault("ResourceLimitExceeded", error.message)
    if isinstance(error, Forbidden):
        return QueryFault("UnauthorizedOperation", error.message, 403)
    return QueryFault(GENERIC_CODES.get(error.code, error.code), error.message)
