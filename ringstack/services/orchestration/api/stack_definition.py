"""Construction of the stack definition for a create or update request."""

from __future__ import annotations

import msgspec

from core.api.call import ApiRequest
from ringstack.services.orchestration import image_catalog, sources
from ringstack.services.orchestration.admin_rights import contributing_admins
from ringstack.services.orchestration.api.lookup import stack_owner
from ringstack.services.orchestration.api.stack_validation import stored_definition
from ringstack.services.orchestration.db import exports
from ringstack.services.orchestration.request_bodies import StackBody
from ringstack.services.orchestration.service import Service
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.template.definition import ResolvedTemplate, StackDefinition


async def requested_definition(
    service: Service, call: ApiRequest, body: StackBody, previous: StackDefinition | None = None
) -> StackDefinition:
    """Build the stack definition from a request, adding the exports that the stack can import.

    Raises:
        TemplateFault: The template, environment or files are invalid.
    """
    definition, is_fetched = await sources.definition_from_request(
        service, stack_owner(call), body, previous
    )
    definition = await exports.with_imports_and_region(
        service, call.identity.project_id, definition
    )
    inputs = definition.template, definition.files, definition.environment.parameters
    images = await image_catalog.load(service, call, inputs)
    contributors = [] if previous is None else [previous.admins]
    contributors += [()] if is_fetched else []
    # The CloudFormation API passes on the administrators that supplied the input.
    if "admins" in body:
        contributors.append(body["admins"] or ())
    admins = contributing_admins(call.identity, call.variables["project_id"], *contributors)
    hiders = contributing_admins(call.identity, call.variables["project_id"])
    # The author of a change set supplied its values.
    hiders = hiders or tuple(body.get("hiders") or ())
    if previous is not None:
        hiders = hiders or previous.hiders
        definition = msgspec.structs.replace(definition, secrets=previous.secrets)
    return msgspec.structs.replace(definition, admins=admins, hiders=hiders, images=images)


async def definition_to_store(
    service: Service, call: ApiRequest, definition: StackDefinition, resolved: ResolvedTemplate
) -> StoredDefinition:
    """Return the stack definition to store for a create or update request.

    The definition loses its administrator rights if it imports a value from a stack to which a
    non-administrator contributed.
    """
    stored = await service.offload(stored_definition, definition, resolved)
    if stored["admins"] and stored["imports"]:
        project_id = call.variables["project_id"]
        contributors = await exports.contributors_of(service, project_id, list(stored["imports"]))
        stored["admins"] = contributing_admins(
            call.identity, project_id, stored["admins"], *contributors
        )
    return stored
