"""What the operations on one kind of thing have in common: list, show, create (one or many), change, remove.

A kind says how its rows are shown, who may see them, and what must hold when they are made, changed and removed. Policy is
asked for the operation, for each attribute that a body names, and for each attribute that is shown.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, ClassVar
from urllib.parse import urlencode

import sqlalchemy as sa

from core.api.call import ApiRequest
from core.api.context import RequestContext
from core.api.route import Route
from core.cooperative_yield import in_turns
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from networkd.api.listing import Page, View, asked, chosen, page, truth
from networkd.converters import SHOWN_ONLY, Attribute, array, decoded, plain, text
from networkd.db import quotas
from networkd.fault import NetworkFault, absent, bad, malformed
from networkd.hostsync.invalidation import changing, tell
from networkd.service import Service
from networkd.times import instant

Conditions = Sequence[sa.ColumnElement[bool]]

UNTOLD = frozenset({"name", "description"})  # attributes that no host knows
BULK_MAX = 500
SEEN_AT_ONCE = 200  # rows that a list goes through before others have their turn
TAG, TAGS_MAX = plain(255), 50
MATCH = re.compile(r"revision_number=(\d{1,18})")
PROJECT = re.compile(r"[A-Za-z0-9_-]{0,64}")
STANDARD: Mapping[str, Attribute] = {
    "id": SHOWN_ONLY,
    "project_id": SHOWN_ONLY,
    "tenant_id": SHOWN_ONLY,
    "created_at": SHOWN_ONLY,
    "updated_at": SHOWN_ONLY,
    "revision_number": SHOWN_ONLY,
    "description": Attribute(text(255), ""),
}
NAMED: Mapping[str, Attribute] = {"name": Attribute(text(255), "")}


def tags_in_order(value: Any, name: str) -> list[str]:
    """Tags, sorted: clients compare lists of them."""
    return sorted(array(TAG, most=TAGS_MAX)(value, name))


TAGGED: Mapping[str, Attribute] = {"tags": Attribute(tags_in_order, [], put=False)}


def standard_view(row: Row) -> View:
    """What is shown of everything."""
    return {
        "id": row["id"],
        "project_id": row["project_id"],
        "tenant_id": row["project_id"],
        "description": row["description"],
        "created_at": instant(row["created_us"]),
        "updated_at": instant(row["updated_us"]),
        "revision_number": row["revision_number"],
    }


async def touch(db: Connection, service: Service, table: sa.Table, *names: str) -> None:
    """Something that belongs to a row has changed: its revision grows."""
    await rows.update_where(
        db,
        table,
        {"revision_number": table.c.revision_number + 1, "updated_us": service.now_us()},
        table.c.id.in_(names),
    )


def target_of(view: View) -> dict[str, Any]:
    """Something as policy rules see it."""
    shared = view.get("shared", view.get("_shared"))
    return {**view, "shared": shared, **view.get("_target", {})}


class Resource:
    """One kind of thing."""

    singular: ClassVar[str]
    plural: ClassVar[str]
    path: ClassVar[str]
    what: ClassVar[str]  # in words, for refusals
    table: ClassVar[sa.Table]
    attributes: ClassVar[Mapping[str, Attribute]]
    pushed: ClassVar[
        tuple[str, ...]
    ] = ()  # attributes with columns of their own, worth a filter in SQL
    flags: ClassVar[Mapping[str, str]] = {}  # the same of truth values, and their columns
    quota: ClassVar[str] = ""
    rule: ClassVar[str] = ""  # of policy, where it is not the singular
    updatable: ClassVar[bool] = True

    def __init__(self, service: Service) -> None:
        self.service = service
        self.about = self.rule or self.singular
        names = service.policy.names
        self._hidden = [
            (name, f"get_{self.about}:{name}")
            for name in self.attributes
            if name != "tags" and f"get_{self.about}:{name}" in names
        ]

    def routes(self) -> list[Route]:
        """What is served."""
        single, one, many = f"{self.path}/{{id}}", self.about, self.path
        found = [
            Route("GET", many, f"get_{one}", self.list),
            Route("POST", many, f"create_{one}", self.post, 201, _object),
            Route("GET", single, f"get_{one}", self.show),
            Route("DELETE", single, f"delete_{one}", self.remove, 204),
        ]
        if self.updatable:
            found.append(Route("PUT", single, f"update_{one}", self.put, 200, _object))
        return found

    # what a kind says

    def sight(self, context: RequestContext) -> Conditions:
        """Which rows might be seen by a caller who is no administrator; policy has the last word."""
        return [self.table.c.project_id == context.identity.project_id]

    def within(self, context: RequestContext) -> Conditions:
        """What is looked at at all."""
        del context
        return []

    async def shown(self, db: Connection, found: list[Row]) -> list[View]:
        """Rows as the API shows them to an administrator; names with `_` in front are for policy alone."""
        raise NotImplementedError

    async def surroundings(
        self, db: Connection, context: RequestContext, given: Row
    ) -> dict[str, Any]:
        """What policy must know of a new one beside what the body says."""
        del db, context, given
        return {}

    async def create(self, db: Connection, context: RequestContext, given: Row) -> str:
        """Make one and return its id; `given` is complete and in normal form."""
        raise NotImplementedError

    async def create_all(
        self, db: Connection, context: RequestContext, given: Sequence[Row]
    ) -> Sequence[str]:
        """Make several: one after the other, unless a kind can do better."""
        return [await self.create(db, context, one) for one in given]

    async def update(self, db: Connection, context: RequestContext, row: Row, given: Row) -> None:
        """Change one."""
        del context
        await rows.update(db, self.table, row["id"], given)

    async def delete(self, db: Connection, context: RequestContext, row: Row) -> None:
        """Remove one."""
        del context
        await rows.delete(db, self.table, self.table.c.id == row["id"])

    async def prepare(self, call: ApiRequest) -> None:
        """Before a list or a look."""

    # policy

    def permit(self, context: RequestContext, rule: str, target: Mapping[str, Any]) -> None:
        """Pass a rule, or raise Fault 403."""
        if not context.may(rule, of=target):
            raise NetworkFault(403, "PolicyNotAuthorized", f"rule:{rule} is disallowed by policy")
        context.allowed = True

    def permit_change(
        self, context: RequestContext, held: Mapping[str, Any], given: Mapping[str, Any]
    ) -> None:
        """Let a caller change some attributes of what policy sees as `held`, or raise Fault 403."""
        target = {**held, **{name: value for name, value in given.items() if name != "shared"}}
        owned = {**target, "project_id": held["project_id"]}
        self.permit(context, f"update_{self.about}", owned)
        self._permit_attributes(context, "update", given, target)

    def _permit_attributes(
        self,
        context: RequestContext,
        verb: str,
        given: Mapping[str, Any],
        target: Mapping[str, Any],
    ) -> None:
        names = self.service.policy.names
        for name, value in given.items():
            rule = f"{verb}_{self.about}:{name}"
            if rule not in names:
                continue
            if verb == "create" and value == self.attributes[name].default:
                continue
            self.permit(context, rule, target)
            items = value if isinstance(value, list) else [value]
            parts = {part for item in items if isinstance(item, dict) for part in item}
            for part in sorted(parts):
                if f"{rule}:{part}" in names:
                    self.permit(context, f"{rule}:{part}", target)

    def _visible(self, context: RequestContext, view: View, known: dict[Any, bool]) -> View | None:
        """What a caller may see of something, or None; `known` remembers answers within a request."""
        target = target_of(view)

        def may(rule: str) -> bool:
            about = (
                rule,
                target.get("project_id"),
                target["shared"],
                target.get("router:external"),
                repr(view.get("_target")),
            )
            if about not in known:
                known[about] = context.may(rule, of=target)
            return known[about]

        if not may(f"get_{self.about}"):
            return None
        hidden = [name for name, rule in self._hidden if not may(rule)]
        return {name: value for name, value in view.items() if name not in hidden}

    # rows

    def new_row(self, given: Mapping[str, Any]) -> Row:
        """The standard columns of a new row, with those of `given` that the table has."""
        now_us = self.service.now_us()
        row: Row = {
            "id": self.service.new_id(),
            "name": "",
            "description": "",
            "tags": [],
            "created_us": now_us,
            "updated_us": now_us,
            "revision_number": 1,
        }
        row.update({name: value for name, value in given.items() if name in self.table.c})
        return row

    async def row(self, db: Connection, context: RequestContext, name: str) -> Row:
        """A row that the caller may see. Raises Fault 404."""
        row, _ = await self.seen(db, context, name)
        return row

    async def seen(self, db: Connection, context: RequestContext, name: str) -> tuple[Row, View]:
        """A row that the caller may see, and all that is shown of it."""
        context.absence_is_open = True
        wanted = sa.select(self.table).where(self.table.c.id == name, *self.within(context))
        row = await rows.fetch_one(db, wanted)
        if row is not None:
            view = (await self.shown(db, [row]))[0]
            if self._visible(context, view, {}) is not None:
                return row, view
        raise absent(self.what, name)

    async def answer(self, db: Connection, context: RequestContext, name: str) -> View:
        """A row as its caller may see it, after a change."""
        return (await self.answers(db, context, [name]))[0]

    async def answers(
        self, db: Connection, context: RequestContext, names: Sequence[str]
    ) -> Sequence[View]:
        """Rows as their caller may see them, in the order of their ids given."""
        found = {row["id"]: row for row in await rows.filter_in(db, self.table, "id", names)}
        views = await self.shown(db, [found[name] for name in names])
        known: dict[Any, bool] = {}
        return [chosen(self._visible(context, one, known) or one, frozenset()) for one in views]

    # operations

    async def list(self, call: ApiRequest) -> dict[str, Any]:
        """A page of what the caller may see."""
        call.allowed = True
        known = self.known()
        wanted = asked(call.query.fields, known)
        await self.prepare(call)
        conditions = list(self.within(call))
        if not call.may("context_is_admin"):
            conditions.append(sa.or_(*self.sight(call)))
        for name, values in wanted.filters.items():
            column = "project_id" if name == "tenant_id" else name
            if column in {"id", "project_id", *self.pushed}:
                conditions.append(self.table.c[column].in_(values))
            elif name in self.flags:
                told = [truth(one, name) for one in values]
                conditions.append(self.table.c[self.flags[name]].in_(told))
        remembered: dict[Any, bool] = {}
        async with self.service.database.read() as db:
            every = await self.shown(
                db, await rows.fetch_all(db, sa.select(self.table).where(*conditions))
            )
        views = [
            view
            async for one in in_turns(every, SEEN_AT_ONCE)
            if (view := self._visible(call, one, remembered)) is not None
        ]
        return listed(call, self.plural, page(views, wanted))

    def known(self) -> set[str]:
        """Names of all attributes."""
        return set(self.attributes)

    async def show(self, call: ApiRequest) -> dict[str, Any]:
        """One of them."""
        await self.prepare(call)
        async with self.service.database.read() as db:
            _, view = await self.seen(db, call, call.variables["id"])
        call.allowed = True
        fields = frozenset(value for name, value in call.query.fields if name == "fields")
        return {self.singular: chosen(self._visible(call, view, {}) or view, fields)}

    async def post(self, call: ApiRequest) -> dict[str, Any]:
        """Make one, or several in one transaction."""
        call.absence_is_open = True
        await self.prepare(call)
        many = set(call.body) == {self.plural}
        items = call.body[self.plural] if many else [self._inside(call)]
        if not isinstance(items, list) or not items:
            raise malformed("Resources required")
        if len(items) > BULK_MAX:
            raise bad(f"At most {BULK_MAX} can be made at once.")
        asked = [self._asked(call, item) for item in items]
        async with self.service.database.write() as db:
            names = await self.make(db, call, asked)
            await tell(db, self.service, self.singular, *names)
            made = await self.answers(db, call, names)
        return {self.plural: made} if many else {self.singular: made[0]}

    def _inside(self, call: ApiRequest) -> Any:
        if set(call.body) != {self.singular}:
            raise malformed(f"Unable to find '{self.singular}' in request body")
        return call.body[self.singular]

    def _asked(self, call: ApiRequest, item: Any) -> tuple[Row, Sequence[str]]:
        """A new thing in normal form, and the attributes that its body names. Raises Fault 400."""
        if not isinstance(item, dict):
            raise malformed(f"Invalid input for {self.singular}: it is not an object.")
        if set(item) == {self.singular} and isinstance(item[self.singular], dict):
            item = item[self.singular]  # how bulk requests were once written
        body = dict(item)
        project_id = own_project(call, body)
        given = decoded(self.attributes, body, new=True)
        given["project_id"] = project_id
        return given, list(body)

    async def make(
        self, db: Connection, context: RequestContext, asked: Sequence[tuple[Row, Sequence[str]]]
    ) -> Sequence[str]:
        """Make things in normal form, each with the attributes that its maker named and must be allowed; returns their ids.

        Others wait for this transaction, so what things have in common is looked at once. Raises Fault 403, 404, 409.
        """
        permitted: set[str] = set()
        counts: Counter[str] = Counter()
        for given, names in asked:
            project_id = given["project_id"]
            counts[project_id] += 1
            around = await self.surroundings(db, context, given)
            target = {**given, "tenant_id": project_id, **around}
            about = repr((names, target))
            if about not in permitted:
                permitted.add(about)
                self.permit(context, f"create_{self.about}", target)
                named = {name: given[name] for name in names}
                self._permit_attributes(context, "create", named, target)
        if self.quota:
            for project_id, count in counts.items():
                await quotas.check(db, project_id, self.quota, count)
        return await self.create_all(db, context, [given for given, _ in asked])

    async def put(self, call: ApiRequest) -> dict[str, Any]:
        """Change one."""
        item = self._inside(call)
        if not isinstance(item, dict):
            raise malformed(f"Invalid input for {self.singular}: it is not an object.")
        given = decoded(self.attributes, item, new=False)
        async with self.service.database.write() as db:
            row, view = await self.seen(db, call, call.variables["id"])
            call.absence_is_open = False
            self.permit_change(call, target_of(view), given)
            check_revision(call, row)
            async with self._changing(db, row["id"], given):
                await self.update(db, call, row, given)
            await touch(db, self.service, self.table, row["id"])
            return {self.singular: await self.answer(db, call, row["id"])}

    def _changing(self, db: Connection, name: str, given: Row) -> AbstractAsyncContextManager[None]:
        """Hosts hear of a change of these attributes, if they know any of them; an empty change may be one."""
        if given and given.keys() <= UNTOLD:
            return nullcontext()
        return changing(db, self.service, self.singular, name)

    async def remove(self, call: ApiRequest) -> None:
        """Remove one."""
        async with self.service.database.write() as db:
            row, view = await self.seen(db, call, call.variables["id"])
            self.permit(call, f"delete_{self.about}", target_of(view))
            check_revision(call, row)
            async with changing(db, self.service, self.singular, row["id"]):
                await self.delete(db, call, row)


def _object(value: Any, where: str) -> None:
    del where
    assert isinstance(value, dict), "bodies are objects"


def own_project(context: RequestContext, body: dict[str, Any]) -> str:
    """The project that a new thing belongs to; its names are taken out of the body.

    Raises Fault 400 when the two names differ, or name another project than the caller's without the right to.
    """
    both = [body.pop(name, None) for name in ("project_id", "tenant_id")]
    given = [value for value in both if value is not None]
    own = context.identity.project_id
    if not given:
        if not own:
            raise malformed("Running without a project: project_id must be specified.")
        return own
    if len(given) > 1 and given[0] != given[1]:
        raise bad("'project_id' and 'tenant_id' do not match.", "HTTPBadRequest")
    wanted = given[0]
    if not isinstance(wanted, str) or not PROJECT.fullmatch(wanted):
        raise malformed("Invalid input for project_id: it is not the id of a project.")
    if wanted != own and not (context.may("context_is_admin") or context.may("service_api")):
        raise malformed(
            "Specifying 'project_id' or 'tenant_id' other than the authenticated project in request"
            " requires admin privileges"
        )
    return wanted


def check_revision(call: ApiRequest, row: Row) -> None:
    """`If-Match: revision_number=N` holds. Raises Fault 412."""
    condition = call.request.header("if-match")
    if condition is None:
        return
    found = MATCH.fullmatch(condition.strip().strip('"'))
    if found is None:
        raise bad("The If-Match header must be revision_number=NUMBER.")
    if int(found[1]) != row["revision_number"]:
        raise NetworkFault(
            412,
            "RevisionNumberConstraintFailed",
            f"Constrained to {found[1]}, but current revision is {row['revision_number']}",
        )


def listed(call: ApiRequest, plural: str, found: Page) -> dict[str, Any]:
    """The body of a list, with links when the caller asked for pages."""
    fields = frozenset(value for name, value in call.query.fields if name == "fields" and value)
    body: dict[str, Any] = {plural: [chosen(view, fields) for view in found.views]}
    if not call.query.get("limit"):
        return body
    own = call.base + call.route.path.format(**call.variables)
    rest = [pair for pair in call.query.fields if pair[0] not in {"marker", "page_reverse"}]
    links = []
    if found.more_after:
        place = [("marker", found.views[-1]["id"])] if found.views else []
        links.append({"rel": "next", "href": f"{own}?{urlencode([*rest, *place])}"})
    if found.more_before:
        place = [("marker", found.views[0]["id"])] if found.views else []
        query = urlencode([*rest, *place, ("page_reverse", "True")])
        links.append({"rel": "previous", "href": f"{own}?{query}"})
    if links:
        body[f"{plural}_links"] = links
    return body
