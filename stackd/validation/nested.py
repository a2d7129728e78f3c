"""What is wrong in the stacks within one, found before anything is made. Nothing is asked of anybody.

Of like members the first stands for all, as in Heat. What depends on values that are known later is judged when it is made, and so is
whatever is left when a request has looked into enough.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterator
from typing import Any

import msgspec

from core.errors import Refused
from core.sql.rows import Row
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.resources.base import ResourceContext
from stackd.resources.nested import File, Nested
from stackd.resources.registry import check, kind_of, properties_of
from stackd.service import Service
from stackd.template import parameters
from stackd.template.definition import LATER, ResolvedTemplate, StackDefinition
from stackd.template.functions import UNKNOWN, has_unknown, weight
from stackd.template.hot import RESOURCES_MAX, loaded
from stackd.template.languages import parsed
from stackd.template.yaql_client import Expressions
from stackd.validation.outline import NOBODY

STACKS_MAX = 200  # that one request looks into
CHARS_MAX = 1 << 20  # of their templates, and of what their functions make
READ_CHARS_MAX = 64 << 20  # of their files and environments, which each reads anew
EXPRESSIONS_S = 1.0  # for those of all of them
CONDITIONS = ("conditions", "Conditions", "condition")
IFS = ("if", "Fn::If")


def check_all(service: Service, stack: Row, design: ResolvedTemplate) -> None:
    """The same as `kinds.table.check`, with all that is within. Raises TemplateFault."""
    _Judge(service, stack).check(stack, design, 0)


def validate(
    service: Service, stack: Row, design: ResolvedTemplate, borne: Collection[str]
) -> dict[str, str]:
    """The same as far as Heat's validation looks: the files that it names are templates, with parameters of the names that they are given.

    Returns and raises as `kinds.table.check` does.
    """
    found = check(design, borne)
    template_in = functools.cache(lambda text: parsed(loaded(text)))
    for place, kind, task in _within(service, stack, design, but=found):
        if isinstance(kind, File):
            try:
                template = template_in(kind.text(task))
                parameters.values(template, kind.given(task), {}, unknown=template.parameters)
            except TemplateFault as error:
                raise _at(place, error) from None
    return found


def _within(
    service: Service, stack: Row, design: ResolvedTemplate, but: Collection[str] = ()
) -> Iterator[tuple[str, Nested, ResourceContext]]:
    """Resources that are stacks, with their places."""
    design.afresh(design.evaluate)
    for name, one in design.resources.items():
        target = design.environment.type_of(name, one.type)
        if name in but or not isinstance(kind_of(target, name), Nested):
            continue
        _, kind, properties = properties_of(design, name)
        assert isinstance(kind, Nested), "external_id is refused for it"
        row: Row = {"id": NOBODY, "name": name, "type": one.type, "kind": target}
        row |= {"physical_id": None, "data": {}}
        place = f"resources.{name}<{target if isinstance(kind, File) else 'nested_stack'}>"
        yield place, kind, ResourceContext(service, stack, row, properties)


class _Judge:
    def __init__(self, service: Service, stack: Row) -> None:
        self._service, self._files = service, stack["wanted"]["files"]
        read_chars = sum(map(len, self._files.values())) + weight(stack["wanted"]["environment"])
        self._stacks_left = min(STACKS_MAX, READ_CHARS_MAX // read_chars)
        self._resources_left, self._chars_left = RESOURCES_MAX, CHARS_MAX
        self._evaluate = Expressions(EXPRESSIONS_S)

    def check(self, stack: Row, design: ResolvedTemplate, depth: int) -> None:
        """Raise TemplateFault for the first that is found."""
        check(design, is_within=bool(depth))
        self._chars_left -= design.made_chars if depth else 0
        for place, kind, task in _within(self._service, stack, design):
            try:
                self._look_into(kind, task, depth + 1)
            except Refused as error:
                if not self._evaluate.is_spent:  # each has its own time when it is made
                    raise _at(place, error) from None

    def _look_into(self, kind: Nested, task: ResourceContext, depth: int) -> None:
        if depth > stacks.DEPTH_MAX:
            text = f"Recursion depth exceeds {stacks.DEPTH_MAX}."
            raise TemplateFault(text, kind="RequestLimitExceeded")
        if isinstance(kind, File):
            kind.text(task)
        left = min(self._stacks_left, self._resources_left, self._chars_left)
        if left <= 0 or self._evaluate.is_spent:
            return
        wanted = kind.sample(task)
        if wanted is None:
            return
        self._stacks_left -= 1
        self._chars_left -= weight(wanted.template)
        wanted = msgspec.structs.replace(wanted, template=_asking_later(wanted.template))
        given = wanted.environment.parameters
        later = {name for name, one in given.items() if has_unknown(one)}
        if not {*later, LATER}.isdisjoint(_asked_by_conditions(wanted.template)):
            parsed(wanted.template)
            return  # nobody knows yet what is in it
        environment = msgspec.structs.replace(
            wanted.environment, parameters=given | dict.fromkeys(later, "")
        )
        wanted = msgspec.structs.replace(wanted, files=self._files, environment=environment)
        inner = {**task.stack, "name": task.own_name(), "wanted": _as_kept(wanted)}
        facts = {**stacks.facts_of(inner), LATER: UNKNOWN}
        design = ResolvedTemplate(wanted, facts, evaluate=self._evaluate, unknown=later)
        self._resources_left -= len(design.template.resources)
        self.check(inner, design, depth)


def _asking_later(value: Any) -> Any:
    """A template with a function in the place of each value that is known later."""
    if isinstance(value, dict):
        return {name: _asking_later(one) for name, one in value.items()}
    if isinstance(value, list):
        return [_asking_later(one) for one in value]
    return {"get_param": LATER} if value is UNKNOWN else value


def _as_kept(wanted: StackDefinition) -> Row:
    """With what is known later in it, which no JSON has."""
    environment = msgspec.structs.asdict(wanted.environment)
    return {**msgspec.structs.asdict(wanted), "environment": environment}


def _at(place: str, error: Refused) -> TemplateFault:
    """A path goes on where there is one, as in Heat."""
    between = "." if error.message.startswith(("resources.", "outputs.")) else ": "
    return TemplateFault(f"{place}{between}{error.message}", kind=error.code)


def _asked_by_conditions(raw: Any, *, is_within: bool = False) -> Iterator[str]:
    """All texts in the conditions of a template, named ones and others: among them the parameters that they ask."""
    if isinstance(raw, str) and is_within:
        yield raw
    elif isinstance(raw, list):
        for one in raw:
            yield from _asked_by_conditions(one, is_within=is_within)
    elif isinstance(raw, dict):
        for key, one in raw.items():
            if key in IFS and isinstance(one, list):
                yield from _asked_by_conditions(one[:1], is_within=True)
                yield from _asked_by_conditions(one[1:], is_within=is_within)
            else:
                yield from _asked_by_conditions(one, is_within=is_within or key in CONDITIONS)
