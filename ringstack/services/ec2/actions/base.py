"""The declaration of an EC2 action, and the parts that all handlers share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from core.api.call import ApiRequest
from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import records, resources
from ringstack.services.ec2.mapping.cloud import Cloud
from ringstack.services.ec2.mapping.ids import Kind
from ringstack.services.ec2.protocol import listing
from ringstack.services.ec2.service import Service

LISTING = "Filters MaxResults NextToken"  # The parameters that `describe` handles.


@dataclass(frozen=True)
class Ec2Request:
    """A parsed request.

    Attributes:
        parameters: The parameters, with boto3's member names. Absent ones have no key.
        cloud: The caller's project. The caller's `admin` role does not apply in it.
        account_number: The project's twelve-digit number, for `OwnerId` and ARNs.
    """

    parameters: JsonObject
    cloud: Cloud
    account_number: str
    service: Service
    call: ApiRequest

    def required(self, name: str) -> Any:
        """Return a parameter that the model declares optional. Raises Refused if it is absent."""
        if self.parameters.get(name) in (None, "", []):
            raise Refused("MissingParameter", f"The request must contain the parameter {name}")
        return self.parameters[name]

    async def fetch(self, kind: Kind, name: str) -> JsonObject:
        """Return the resource whose ID is in a required parameter; see `resources.fetch`."""
        return await resources.fetch(self.cloud, kind, self.required(name))

    async def fetch_listed(self, kind: Kind, name: str) -> list[tuple[JsonObject, JsonObject]]:
        """Return (resource, record) for the IDs in a list parameter, or for all if it is absent."""
        if requested_ids := self.parameters.get(name):
            items = [
                await resources.fetch(self.cloud, kind, each)
                for each in dict.fromkeys(requested_ids)
            ]
            return [(each, await records.get(self.cloud, kind, each["id"])) for each in items]
        by_uuid = await records.by_uuid(self.cloud, kind)
        items = await resources.fetch_all(self.cloud, kind)
        return [(each, by_uuid.get(each["id"], {})) for each in items]

    def tags_for(self, kind: Kind, *other_kinds: Kind) -> dict[str, str]:
        """Return the tags that `TagSpecifications` gives for one type of resource.

        Raises:
            Refused: A specification is for neither `kind` nor one of `other_kinds`.
        """
        tags: dict[str, str] = {}
        for specification in self.parameters.get("TagSpecifications", ()):
            name = specification.get("ResourceType", "")
            if name == kind.name:
                for tag in specification.get("Tags", ()):
                    tags[tag.get("Key", "")] = tag.get("Value", "")
            elif all(name != other.name for other in other_kinds):
                text = f"'{name[:80]}' is not a valid taggable resource type for this operation."
                raise Refused("InvalidParameterValue", text)
        return tags

    def describe(
        self,
        member: str,
        items: Sequence[JsonObject],
        id_member: str,
        filters: Mapping[str, listing.FilterSource],
    ) -> JsonObject:
        """Return the result of a Describe action: `{member: page}`, and `NextToken` if needed.

        Args:
            member: The list's name in the response.
            items: All candidates, as they appear in the response.
            id_member: The member of an item that is unique, and orders the list.
            filters: The source of each supported filter. The tag filters are added.
        """
        selected = listing.apply_filters(
            items, self.parameters.get("Filters", ()), listing.TAG_FILTERS | dict(filters)
        )
        page, token = listing.select_page(selected, self.parameters, lambda item: item[id_member])
        return {member: page, "NextToken": token} if token else {member: page}


class Action(NamedTuple):
    """An implemented action.

    An action whose name starts with `Describe` or `Get` only reads. Any other action runs in one
    transaction, so it changes nothing if it fails, and must wait for nothing but the database.

    Attributes:
        handler: Returns the result with boto3's member names. It raises `core.errors.Refused`
            with EC2's error code.
        parameters: The parameters that the handler honours, in the syntax of
            `ec2.protocol.request.reject_unsupported`. `DryRun` and `ClientToken` are implied.
        prepare: Slow work that runs before the transaction, and adds its result to the parameters.
    """

    handler: Callable[[Ec2Request], Awaitable[Mapping[str, Any] | None]]
    parameters: str = ""
    prepare: Callable[[Ec2Request], Awaitable[None]] | None = None
