"""Property changes that an update stores but does not apply, such as user data.

The resource still has the earlier value. A rollback or an update that requests this value again
must not replace or rebuild the resource, regardless of its update policy.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from ringstack.services.orchestration.resources.base import ResourceContext, ResourceType
from ringstack.services.orchestration.tables.resource import ResourceRow
from ringstack.services.orchestration.template.resolver import has_unknown

# Key in a resource's data: by property name, a digest of the value that is still in effect.
IN_EFFECT = "in_effect"


def record(
    context: ResourceContext, resource_type: ResourceType, requested: Mapping[str, Any]
) -> None:
    """Remember the old value of each property whose change to `requested` is ignored.

    A digest of the old value is stored in the resource data, for `still_in_effect`.
    """
    in_effect = dict(context.data.pop(IN_EFFECT, {}))
    ignored = resource_type.ignored_properties(requested)
    for name in {*ignored, *in_effect}:
        stored = context.row["properties"].get(name)
        if stored == requested.get(name):
            continue
        if name in ignored:
            in_effect.setdefault(name, _digest(stored))
        else:
            del in_effect[name]
    if in_effect:
        context.data[IN_EFFECT] = in_effect


def still_in_effect(row: ResourceRow, requested: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `requested` properties whose values the real resource already has.

    The resource still has these values because an earlier update ignored a change to them.
    """
    return {
        name: requested.get(name)
        for name, digest in row["data"].get(IN_EFFECT, {}).items()
        if not has_unknown(requested.get(name)) and digest == _digest(requested.get(name))
    }


def _digest(value: Any) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()
