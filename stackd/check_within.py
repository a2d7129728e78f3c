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
from core.rows import Row
from stackd import parameters, stacks
from stackd.expressions import Expressions
from stackd.fault import TemplateFault
from stackd.functions import UNKNOWN, has_unknown, weight
from stackd.kinds.kind import Task
from stackd.kinds.nested import File, Nested
from stackd.kinds.table import check, kind_of, properties_of
from stackd.languages import parsed
from stackd.outline import NOBODY
from stackd.service import Service
from stackd.template import RESOURCES_MAX, loaded
from stackd.wanted import LATER, Design, Wanted

STACKS_MAX = 200  # that one request looks into
CHARS_MAX = 1 << 20  # of their templates, and of what their functions make
READ_CHARS_MAX = 64 << 20  # of their files and environments, which each reads anew
EXPRESSIONS_S = 1.0  # for those of all of them
CONDITIONS = ("conditions", "Conditions", "condition")
IFS = ("if", "Fn::If")


def check_all(
    service: Service, stack: Row, design: Design, borne: Collection[str] = ()
) -> dict[str, str]:
    """The same as `kinds.table.check`, with all that is within. Raises TemplateFault.

    A validation, which is who bears anything, ends as Heat's does: that reads the templates which this one names, and looks no further. What
    is wrong beyond is told.
    """
    return _Judge(service, stack, borne).faults(stack, design, 0)


class _Judge:
    def __init__(self, service: Service, stack: Row, borne: Collection[str]) -> None:
        self._service, self._borne = service, borne
        self._files = stack["wanted"]["files"]
        read_chars = sum(map(len, self._files.values())) + weight(stack["wanted"]["environment"])
        self._stacks_left = min(STACKS_MAX, READ_CHARS_MAX // read_chars)
        self._resources_left, self._chars_left = RESOURCES_MAX, CHARS_MAX
        self._evaluate = Expressions(EXPRESSIONS_S)
        self._template_in = functools.cache(lambda text: parsed(loaded(text)))

    def faults(self, stack: Row, design: Design, depth: int) -> dict[str, str]:
        """Those that are borne, by the names of resources. Raises TemplateFault for others."""
        found = check(design, self._borne, is_within=bool(depth))
        self._chars_left -= design.made_chars if depth else 0
        design.afresh(design.evaluate)
        for name, one in design.resources.items():
            target = design.environment.type_of(name, one.type)
            if name in found or not isinstance(kind_of(target, name), Nested):
                continue
            _, kind, properties = properties_of(design, name)
            assert isinstance(kind, Nested), "external_id is refused for it"
            row: Row = {"id": NOBODY, "name": name, "kind": target, "physical_id": None, "data": {}}
            place = f"resources.{name}<{target if isinstance(kind, File) else 'nested_stack'}>"
            task, is_told = Task(self._service, stack, row, properties), False
            try:
                if self._borne and not depth and isinstance(kind, File):
                    self._check_names(kind, task)
                is_told = bool(self._borne)
                if told := self._look_into(kind, task, depth + 1):
                    found[name] = _at(place, next(iter(told.values())))
            except Refused as error:
                if self._evaluate.is_spent:  # each has its own time when it is made
                    continue
                if not is_told:
                    raise TemplateFault(_at(place, error.message), kind=error.code) from None
                found[name] = _at(place, error.message)
        return found

    def _look_into(self, kind: Nested, task: Task, depth: int) -> dict[str, str]:
        if depth > stacks.DEPTH_MAX:
            text = f"Recursion depth exceeds {stacks.DEPTH_MAX}."
            raise TemplateFault(text, kind="RequestLimitExceeded")
        if isinstance(kind, File):
            kind.text(task)
        left = min(self._stacks_left, self._resources_left, self._chars_left)
        if left <= 0 or self._evaluate.is_spent:
            return {}
        wanted = kind.sample(task)
        if wanted is None:
            return {}
        self._stacks_left -= 1
        self._chars_left -= weight(wanted.template)
        wanted = msgspec.structs.replace(wanted, template=_asking_later(wanted.template))
        given = wanted.environment.parameters
        later = {name for name, one in given.items() if has_unknown(one)}
        if not {*later, LATER}.isdisjoint(_asked_by_conditions(wanted.template)):
            parsed(wanted.template)
            return {}  # nobody knows yet what is in it
        environment = msgspec.structs.replace(
            wanted.environment, parameters=given | dict.fromkeys(later, "")
        )
        wanted = msgspec.structs.replace(wanted, files=self._files, environment=environment)
        inner = {**task.stack, "name": task.own_name(), "wanted": _as_kept(wanted)}
        facts = {**stacks.facts_of(inner), LATER: UNKNOWN}
        design = Design(wanted, facts, evaluate=self._evaluate, unknown=later)
        self._resources_left -= len(design.template.resources)
        return self.faults(inner, design, depth)

    def _check_names(self, kind: File, task: Task) -> None:
        """Raise TemplateFault unless the file is a template with parameters of the names that it is given."""
        template = self._template_in(kind.text(task))
        parameters.values(template, kind.given(task), {}, unknown=template.parameters)


def _asking_later(value: Any) -> Any:
    """A template with a function in the place of each value that is known later."""
    if isinstance(value, dict):
        return {name: _asking_later(one) for name, one in value.items()}
    if isinstance(value, list):
        return [_asking_later(one) for one in value]
    return {"get_param": LATER} if value is UNKNOWN else value


def _as_kept(wanted: Wanted) -> Row:
    """With what is known later in it, which no JSON has."""
    environment = msgspec.structs.asdict(wanted.environment)
    return {**msgspec.structs.asdict(wanted), "environment": environment}


def _at(place: str, message: str) -> str:
    """A path goes on where there is one, as in Heat."""
    return f"{place}{'.' if message.startswith(('resources.', 'outputs.')) else ': '}{message}"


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
