"""Dispatch of actions, which share a path and are selected by the body's only key.

An example is `POST /volumes/{id}/action` with `{"os-extend": {"new_size": 2}}`. Like a route, each
action has its own policy rule, schema, minimum version and success status.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from core.api.audit import ACTION
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault, bad_request
from core.api.microversion import Version
from core.api.route import ANY_VERSION, Handler, Route
from core.json_types import JsonObject


class Action(NamedTuple):
    """The definition of an API action, such as `os-extend`.

    The request body has the form `{name: arguments}`, and `body` is the type of the arguments.
    """

    name: str
    rule: str
    handler: Handler
    success: int = 202
    body: object = None
    since: Version = ANY_VERSION


class Actions:
    """A dispatcher for the actions on one path."""

    def __init__(self, method: str, path: str, actions: Iterable[Action]) -> None:
        self.actions = {action.name: action for action in actions}
        first = next(iter(self.actions.values()))
        self.route = Route(method, path, first.rule, self.handle, first.success, JsonObject)

    async def handle(self, call: ApiRequest) -> Any:
        """Look up the action named in the body, validate its arguments and run it."""
        names = [name for name in call.body if name in self.actions]
        if len(call.body) != 1 or not names:
            raise bad_request(
                "There is no such action: the body must contain exactly one supported action."
            )
        action = self.actions[names[0]]
        call.request.context[ACTION] = action.name
        if call.microversion < action.since:
            raise Fault(404, "The action is not available in this API microversion.")
        call.route = self.route._replace(rule=action.rule, success=action.success)
        call.rule = action.rule
        if action.body is not None:
            call.validate_body(action.body, action.name)
        result = await action.handler(call)
        if isinstance(result, ApiResponse) and result.status:
            return result
        if isinstance(result, ApiResponse):
            return result._replace(status=action.success)
        return ApiResponse(result, action.success)
