"""`OS::Swift::Container` and `AWS::S3::Bucket`: a place for objects.

A container that was there before is nobody's to change or to remove: the one that a resource has made is marked in its metadata.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import quote, urlsplit

from core.api.client import Reply
from core.errors import NotFound, Refused
from stackd.containers import account_of, path_of
from stackd.db.stacks import ADOPT, CHECK
from stackd.fault import TemplateFault
from stackd.resources.amazon import Translated, parts
from stackd.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
    not_built,
)
from stackd.template.functions import UNKNOWN

META = "X-Container-Meta-"
MARK = f"{META}Stack-Resource"
ACLS = ("X-Container-Read", "X-Container-Write")
TOKEN = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,99}")  # a key of metadata
LINE = re.compile(r"[^\x00-\x1f\x7f]*")
SHOWN = re.compile(r"x-container-(?!meta-temp-url-key|sync-key).*")  # readers see attributes
BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
OBJECTS_MAX = 1000  # removed in one look


class Container(ResourceType):
    """OS::Swift::Container."""

    properties: ClassVar = {
        "name": Property(change=REPLACE),
        "X-Container-Read": Property(change=IN_PLACE),
        "X-Container-Write": Property(change=IN_PLACE),
        "X-Container-Meta": Property("map", default={}, change=IN_PLACE),
        "PurgeOnDelete": Property("boolean", default=False, change=IN_PLACE),
        **not_built("X-Account-Meta"),
    }
    attributes: ClassVar = {
        "DomainName": "The host of the container.",
        "RootURL": "The address of the container.",
        "WebsiteURL": "The address of the container.",
        "ObjectCount": "How many objects it had when its stack was last changed.",
        "BytesUsed": "How large they were.",
        "HeadContainer": "Its headers then.",
    }

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """With a name and with headers that can be sent."""
        found = super().checked(given, place)
        name = found["name"]
        if name not in {None, UNKNOWN} and (not name or "/" in name or len(name.encode()) > 256):
            raise TemplateFault("a container has a name of 1 to 256 bytes without /", place)
        meta = found["X-Container-Meta"]
        for key, value in meta.items() if isinstance(meta, dict) else ():
            if not TOKEN.fullmatch(key) or f"{META}{key}".lower() == MARK.lower():
                raise TemplateFault(f"{key[:80]!r} is no key of metadata", place)
            _check_line(value, f"{place}.X-Container-Meta.{key}")
        for header in ACLS:
            _check_line(found[header], f"{place}.{header}")
        return found

    async def create(self, task: ResourceContext) -> str:
        """Its name; it is made when it is looked after."""
        task.data["mark"] = task.row["id"]
        return str(task.properties["name"] or _own_name(task))

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Metadata that its template does not have any more goes."""
        del changed
        before = task.row["properties"].get("X-Container-Meta") or {}
        task.data["dropped"] = sorted(before.keys() - task.properties["X-Container-Meta"].keys())

    async def is_ready(self, task: ResourceContext) -> bool:
        """Make it, or bring it up to date. Raises Refused when it is somebody else's."""
        seen, given = await _ask(task, "HEAD"), task.properties
        headers = {f"X-Remove-Container-Meta-{one}": "x" for one in task.data.get("dropped", ())}
        headers |= {f"{META}{name}": _line(one) for name, one in given["X-Container-Meta"].items()}
        headers |= {name: _line(given[name] or "") for name in ACLS}
        headers[MARK] = task.data["mark"]
        if seen.status != 404 and _is_ours(task, seen):
            return (await _ask(task, "POST", headers=headers)).status < 300
        if seen.status == 404 and task.row["action"] == ADOPT:
            raise NotFound("NotFound", f"Cannot adopt container {task.id}: it does not exist.")
        if seen.status == 404:
            headers["If-None-Match"] = "*"  # somebody may be faster: then it is theirs
            if (await _ask(task, "PUT", headers=headers)).status == 201:
                return True
        raise Refused("Exists", f"there is a container {task.id} already")

    async def has_acted(self, task: ResourceContext, action: str) -> bool:
        """It is well if it is there. Raises Refused."""
        if action == CHECK and (await _ask(task, "HEAD")).status == 404:
            raise Refused("Gone", f"there is no container {task.id}")
        return True

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Raises NotFound when it has gone."""
        if (await _ask(task, "HEAD")).status == 404:
            raise NotFound("NotFound", f"there is no container {task.id}")
        return {}

    async def is_gone(self, task: ResourceContext) -> bool:
        """Remove it, with what it holds only if its template says so. Raises Refused."""
        seen = await _ask(task, "HEAD")
        if seen.status == 404 or not _is_ours(task, seen):
            return True
        if (await _ask(task, "DELETE")).status != 409:
            return True
        if not task.properties["PurgeOnDelete"]:
            raise Refused("NotEmpty", f"container {task.id} holds objects")
        held = (await _ask(task, "GET", f"?format=json&limit={OBJECTS_MAX}")).json() or []
        lines = [f"/{path_of(task.id)}/{quote(one['name'], safe='')}" for one in held]
        plain = {"Content-Type": "text/plain", "Accept": "application/json"}
        store = task.service.containers
        await store.ask(task.stack, "POST", "?bulk-delete", "\n".join(lines).encode(), plain)
        return False

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Where clients find it."""
        url = task.service.containers.url
        root = f"{url}/v1/{account_of(task.stack)}/{path_of(task.id)}"
        head = (await _ask(task, "HEAD")).headers
        own = {name: one for name, one in head.items() if SHOWN.fullmatch(name)}
        return {
            "DomainName": urlsplit(url).hostname,
            "RootURL": root,
            "WebsiteURL": root,
            "ObjectCount": own.get("x-container-object-count"),
            "BytesUsed": own.get("x-container-bytes-used"),
            "HeadContainer": own,
        }


async def _ask(task: ResourceContext, method: str, query: str = "", **more: Any) -> Reply:
    path = path_of(task.id) + query
    return await task.service.containers.ask(task.stack, method, path, **more)


def _own_name(task: ResourceContext) -> str:
    """A name that S3 takes as well: at most 63 characters of a to z, 0 to 9 and hyphens."""
    name = (
        f"{task.stack['name'][:24]}-{task.row['name'][:24]}-{task.row['id'].replace('-', '')[:12]}"
    )
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")


def _is_ours(task: ResourceContext, seen: Reply) -> bool:
    """By its name, which nobody else has, or by its mark, which an adopted one has brought along."""
    mark = task.data.get("mark")
    return task.id == _own_name(task) or (
        mark is not None and seen.headers.get(MARK.lower()) == mark
    )


def _check_line(value: Any, place: str) -> None:
    if value is not UNKNOWN and not LINE.fullmatch(str(value)):
        raise TemplateFault("it must be one line of text", place)


def _line(value: Any) -> str:
    """A text as a header has it: UTF-8."""
    return str(value).encode().decode("latin-1")


# What may be said of a bucket because it is so anyway: by the property, with the part of it.
SO_ANYWAY: Mapping[str, Mapping[str, Any]] = {
    "PublicAccessBlockConfiguration": dict.fromkeys(
        ("BlockPublicAcls", "BlockPublicPolicy", "IgnorePublicAcls", "RestrictPublicBuckets"), True
    ),
    "VersioningConfiguration": {"Status": "Suspended"},
}


class Bucket(Translated):
    """AWS::S3::Bucket: one that only its project reads."""

    native = Container()
    properties: ClassVar = {
        "BucketName": Property(change=REPLACE),
        "AccessControl": Property(allowed=("Private",), change=IN_PLACE),
        **{name: Property("map", change=IN_PLACE) for name in SO_ANYWAY},
    }
    attributes: ClassVar = {
        "Arn": "The name that policies use.",
        "DomainName": "The host of the bucket.",
    }

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Its name; the rest is so anyway."""
        for name, known in SO_ANYWAY.items():
            for part, value in parts(given.get(name) or {}, known, name).items():
                if str(value).lower() != str(known[part]).lower():
                    text = f"{part} {value} is not built"
                    raise TemplateFault(text, name, kind="NotSupported")
        bucket = given.get("BucketName")
        if isinstance(bucket, str) and not BUCKET.fullmatch(bucket):
            text = "a bucket has a name of 3 to 63 lower-case letters, digits, dots and hyphens"
            raise TemplateFault(text, "BucketName")
        return {"name": bucket}

    def told(self, task: ResourceContext, seen: Mapping[str, Any]) -> dict[str, Any]:
        """See the base."""
        return {"Arn": f"arn:aws:s3:::{task.id}", "DomainName": seen["DomainName"]}


KINDS: Mapping[str, ResourceType] = {
    "AWS::S3::Bucket": Bucket(),
    "OS::Swift::Container": Container(),
}
