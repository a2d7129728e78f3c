"""What a stack is to be: a template with its environment and files, as it is stored, and as it is worked with. Pure."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from core.sql.rows import Row
from stackd import restore
from stackd.admin_rights import Admins
from stackd.fault import MALFORMED_VALUE_ERRORS, TemplateFault, reraise_programming_error
from stackd.template import parameters
from stackd.template.environment import Environment, is_template, merged
from stackd.template.functions import (
    NOTHING,
    UNKNOWN,
    Evaluate,
    Resolver,
    attributes_in,
    has_unknown,
    part_of,
)
from stackd.template.hot import Definition, loaded, measure, nearest, policy_of
from stackd.template.languages import dialect_of, facts_in, parsed
from stackd.template.structure import structure_of

EXPORT_CHARS_MAX = 255
FAILURES = (
    "OS::output_errors"  # an attribute of stacks within: why some of their outputs are not told
)
MEMBERS = "OS::members"  # another: what each resource within tells, by name
REFERENCE = "OS::reference"  # among that: how others name it
LATER = "OS::later"  # in a preview: it may tell by other names, too, when it has been changed
CONSOLES = "console_urls"  # of a server: see `stackd.api.consoles`
QUOTED_CHARS = 8  # by which a value is known
OF_PARTS = {  # types of parameters of whose values a template passes on parts
    "json": "json",
    **dict.fromkeys(("comma_delimited_list", "CommaDelimitedList"), "comma_delimited_list"),
}
Facts = Mapping[str, Any]  # of a stack, by the names of parameters that every template has


class ResourceData(msgspec.Struct, frozen=True):
    """A resource that is there: how others name it, and what it tells."""

    reference: Any
    attributes: dict[str, Any] = {}


class StackDefinition(msgspec.Struct, frozen=True):
    """As it came, with one environment made of all."""

    template: dict[str, Any]
    environment: Environment = Environment()
    files: dict[str, str] = {}
    imports: dict[str, Any] = {}  # what other stacks exported when it was asked for
    region: str = ""
    converge: bool = False  # also what somebody has changed by hand becomes what the template says
    admins: Admins = ()  # administrators who gave it, if nobody else had a part in it
    removers: Admins = ()  # one who has it deleted
    hiders: Admins = ()  # one whose hidden values it may hold
    secrets: tuple[str, ...] = ()  # values of hidden parameters around it, which are in it by then
    pause_s: float = (
        0  # of a group: after a member was made or changed, before those that wait for it
    )
    facade: dict[str, Any] = {}  # of the resource that it is in the stack around it
    restoring: dict[str, Any] = {}  # until it is complete: see `stackd.restore`


def received(body: Mapping[str, Any], former: StackDefinition | None = None) -> StackDefinition:
    """What a request asks for; with a `former`, only what it names is other than it was. Raises TemplateFault."""
    files = {str(name): str(text) for name, text in (body.get("files") or {}).items()}
    given = body.get("template")
    if body.get("template_url") and not given:
        given = files.pop(str(body["template_url"]), None)  # see `stackd.sources`
    if not given and former is None:
        raise TemplateFault("No template specified", kind="HTTPBadRequest")
    if isinstance(given, str):
        given = loaded(given)
    elif given:
        measure(given, "template")
    template = given or (former and former.template)
    files = {**(former.files if former else {}), **files}
    names = body.get("environment_files") or ()
    types = functools.cache(lambda: _types(template or {}, files, names))
    environment = merged(body.get("environment"), names, files, lambda name: types().get(name))
    files = {name: text for name, text in files.items() if name not in names}  # it may have secrets
    own = {**environment.parameters, **(body.get("parameters") or {})}
    if former is not None:
        cleared = set(body.get("clear_parameters") or ())
        kept = former.environment
        if given:  # As in Heat, stored values of parameters that the template dropped are unset.
            cleared |= kept.parameters.keys() - parsed(given).parameters.keys()
        own = {name: one for name, one in kept.parameters.items() if name not in cleared} | own
        environment = msgspec.structs.replace(
            environment,
            parameter_defaults=kept.parameter_defaults | environment.parameter_defaults,
            resource_registry=kept.resource_registry | environment.resource_registry,
        )
    environment = msgspec.structs.replace(environment, parameters=own)
    converge = bool(body.get("converge"))
    return StackDefinition(dict(template or {}), environment, files, converge=converge)


def _types(
    template: Mapping[str, Any], files: Mapping[str, str], others: Collection[str]
) -> dict[str, str]:
    """Of the parameters of a template, and of those among its files. Raises TemplateFault."""
    found: dict[str, dict[str, Any]] = {}
    for name, text in files.items():
        if is_template(name) and name not in others:
            with contextlib.suppress(
                TemplateFault
            ):  # it is a guest's file, or is refused where it is used
                found |= parsed(loaded(text)).parameters
    return {
        name: str(one.get("type")) for name, one in (found | parsed(template).parameters).items()
    }


def environment_of(wanted: StackDefinition) -> tuple[dict[str, Any], dict[str, Any]]:
    """What of an environment holds in stacks within as well."""
    return wanted.environment.resource_registry, wanted.environment.parameter_defaults


def secrets_of(wanted: StackDefinition) -> tuple[str, ...]:
    """What is not to be shown of a stack within: texts that are long enough to be known again."""
    given = {**wanted.environment.parameter_defaults, **wanted.environment.parameters}
    found = set(wanted.secrets)
    for name, schema in hidden_in(wanted.template).items():
        value = given.get(name, schema.get("default", schema.get("Default", "")))
        found.add(str(value))
        if kind := OF_PARTS.get(str(schema.get("type", schema.get("Type")))):
            with contextlib.suppress(TemplateFault):  # it is refused where it is used
                found.update(_texts(parameters.converted({"type": kind}, value, name)))
    return tuple(sorted(one for one in found if len(one) >= QUOTED_CHARS // 2))


def without_secrets(reason: str, secrets: Iterable[str]) -> str:
    """Words on a refusal, unless they quote one of these, or its beginning."""
    if any(one[:QUOTED_CHARS] in reason for one in secrets):
        return "it was refused, with words that hold a hidden parameter"
    return reason


def hidden_in(template: Mapping[str, Any]) -> dict[str, Any]:
    """Parameters whose values a template hides, as it declares them; it may be one that nobody has checked."""
    declared = template.get("parameters") or template.get("Parameters") or {}
    return {
        name: schema
        for name, schema in (declared.items() if isinstance(declared, dict) else ())
        if isinstance(schema, dict)
        and (schema.get("hidden") or str(schema.get("NoEcho")).lower() == "true")
    }


def without_hidden(wanted: Mapping[str, Any], more: Iterable[str] = ()) -> dict[str, Any]:
    """A stack as it is stored, without the values that its template hides, nor those of `more` names."""
    hidden, environment = {*hidden_in(wanted["template"]), *more}, dict(wanted["environment"])
    for part in ("parameters", "parameter_defaults"):
        held = environment.get(part) or {}
        environment[part] = {name: one for name, one in held.items() if name not in hidden}
    return {**wanted, "environment": environment}


def _texts(value: Any) -> Iterator[str]:
    """A value as text, and each text in it."""
    yield str(value)
    waiting = [value]
    while waiting:
        one = waiting.pop()
        if isinstance(one, str):
            yield one
        elif isinstance(one, dict | list):
            waiting += one.values() if isinstance(one, dict) else one


def _without_expressions(expression: str, data: Any, place: str) -> Any:
    del expression, data
    raise TemplateFault("no expressions are worked out here", place)


class ResolvedTemplate:
    """A checked template with the values of its parameters: the scope in which its functions work. Raises TemplateFault.

    `facts` has OS::stack_name and its kin; `unknown` are parameters whose values nobody knows yet.
    """

    def __init__(
        self,
        wanted: StackDefinition,
        facts: Facts,
        *,
        evaluate: Evaluate = _without_expressions,
        unknown: Collection[str] = (),
    ) -> None:
        self.evaluate = evaluate
        self._structure = structure_of(wanted.template, wanted.environment, facts)
        self.template = self._structure.template
        self.version = self.template.version
        self.environment, self.converges = wanted.environment, wanted.converge
        self._secrets = wanted.secrets
        self.region, self.restoring = wanted.region, wanted.restoring
        self.known: dict[str, ResourceData] = {}
        self._files, self._facade = wanted.files, wanted.facade
        given, defaults = wanted.environment.parameters, wanted.environment.parameter_defaults
        parameters.checked(self.template, defaults)
        self.parameters = parameters.values(self.template, given, defaults, unknown)
        self._facts = facts_in(self.version, facts, wanted.region)
        self._imports, self.imported_names = wanted.imports, set[str]()
        dialect = dialect_of(self.version)
        self._resolver = Resolver(self, dialect)  # one for all: what it counts is the template's
        sources = (wanted.files, environment_of(wanted))
        self.sources = hashlib.sha256(msgspec.json.encode(sources, order="sorted")).hexdigest()
        self._holding: dict[str, bool | None] = {}
        self.failures: dict[str, str] = {}  # why outputs are told as None, by name
        self.resources = {
            name: one
            for name, one in self.template.resources.items()
            if one.condition is None or self.holds(one.condition, f"resources.{name}.condition")
        }
        self.resources = {name: self._with_policy(one) for name, one in self.resources.items()}
        needs = self._structure.needs
        self.needs = {name: needs[name] & self.resources.keys() for name in self.resources}

    def _with_policy(self, one: Definition) -> Definition:
        """Its deletion policy may be a function of parameters."""
        if isinstance(one.deletion_policy, str):
            return one
        place = f"resources.{one.name}.deletion_policy"
        if any(self._structure.resources_in(one.deletion_policy)):
            raise TemplateFault("it cannot be asked of a resource", place)
        told = self.value(one.deletion_policy, place)
        policy = policy_of(None if told is UNKNOWN else told, place)
        return msgspec.structs.replace(one, deletion_policy=policy)

    @property
    def told(self) -> set[str]:
        """Resources that outputs tell of."""
        outputs = self.template.outputs.values()
        return {name for one in outputs for name in self._structure.resources_in(one.value)}

    @functools.cached_property
    def asked_within(self) -> dict[str, set[str]]:
        """By the names of stacks within: those of their resources that others here ask for, as `resource.NAME`."""
        found: dict[str, set[str]] = {}
        values = [[one.properties, one.metadata] for one in self.resources.values()]
        for name, attribute in attributes_in(values):
            if attribute.startswith("resource."):
                found.setdefault(name, set()).add(attribute.split(".")[1])
        return found

    def check_outputs(self) -> None:
        """Raise TemplateFault for one that asks for an attribute of a resource that is not in the template."""
        for name, one in self.template.outputs.items():
            place = f"outputs.{name}"
            if all(asked in self.template.resources for asked, _ in attributes_in(one.value)):
                continue
            if one.condition is None or self.holds(one.condition, f"{place}.condition"):
                try:
                    self.value(one.value, place)  # it may stand in a branch that is not taken
                except TemplateFault as error:
                    raise TemplateFault(error.message, place, kind=error.code) from None

    def know(self, resources: Iterable[Row]) -> None:
        """These are there."""
        for row in resources:
            if row["status"] == "COMPLETE" and not row["replaced"]:
                self.known[row["name"]] = ResourceData(
                    row["data"].get("reference", row["physical_id"]), row["attributes"]
                )

    @property
    def made_chars(self) -> int:
        """How much its functions have made."""
        return self._resolver.chars

    def afresh(self, evaluate: Evaluate) -> None:
        """What its functions have made so far, and the time that its expressions took, do not count against what comes now."""
        self.evaluate = evaluate
        self._resolver = Resolver(self, dialect_of(self.version))

    def value(self, raw: Any, place: str) -> Any:
        """A value without functions; UNKNOWN what depends on resources that are not there yet. Raises TemplateFault."""
        return self._resolver.value(raw, place)

    def restricted(self, name: str, changes: Collection[str], *, is_same: bool) -> str:
        """What is to be done with a resource that there is, if its environment forbids that."""
        action = ("update" if changes else "") if is_same else "replace"
        return action if action in self.environment.said_of(name, "restricted_actions") else ""

    def restored(self, name: str) -> Row:
        """What a restoration that has not ended says of a resource."""
        return restore.part(self.restoring, name, self.resources[name].type)

    def is_function(self, raw: Mapping[str, Any]) -> bool:
        """Whether an object calls one."""
        return len(raw) == 1 and next(iter(raw)) in dialect_of(self.version).functions

    def holds(self, raw: Any, place: str) -> bool:
        """Whether a condition does."""
        return self._resolver.holds(raw, place)

    def has_parameter(self, name: str) -> bool:
        """See `functions.Scope`."""
        return name in self._structure.parameter_names

    def mapping(self, name: str) -> Any:
        """See `functions.Scope`."""
        if name not in self.template.mappings:
            text = f'there is no mapping "{name[:80]}"{nearest(name, self.template.mappings)}'
            raise TemplateFault(text)
        return self.template.mappings[name]

    def imported(self, name: str) -> Any:
        """See `functions.Scope`."""
        if name not in self._imports:
            raise TemplateFault(f"No export named {name[:255]} found.")
        self.imported_names.add(name)
        return self._imports[name]

    def parameter(self, name: str) -> Any:
        """See `functions.Scope`."""
        if name in self._facts:
            return self._facts[name]
        if name not in self.parameters:
            text = f"The Parameter ({name}) was not provided.{nearest(name, self.parameters)}"
            raise TemplateFault(text, kind="UserParameterMissing")
        return self.parameters[name]

    @functools.cached_property
    def _hidden(self) -> dict[str, str]:
        """Names of hidden parameters, by what they are known by."""
        return {
            one[:QUOTED_CHARS]: name
            for name, schema in self.template.parameters.items()
            if schema.get("hidden")
            for one in _texts(self.parameters[name])
            if len(one) >= QUOTED_CHARS // 2
        }

    def without_hidden(self, reason: str) -> str:
        """A service's words on a refusal, which everybody reads who sees the stack: they often quote what was refused, or its beginning."""
        sizes = range(QUOTED_CHARS // 2, QUOTED_CHARS + 1)
        for at, size in itertools.product(range(len(reason) if self._hidden else 0), sizes):
            if name := self._hidden.get(reason[at : at + size]):
                return f"it was refused, with words that hold the hidden parameter {name}"
        return without_secrets(reason, self._secrets)

    def reference(self, name: str) -> Any:
        """See `functions.Scope`."""
        self._check(name)
        if name not in self.resources:  # its condition does not hold
            return None
        found = self.known.get(name)
        return UNKNOWN if found is None else found.reference

    def attribute(self, name: str, path: Sequence[Any]) -> Any:
        """See `functions.Scope`."""
        self._check(name)
        found = self.known.get(name)
        if found is None:
            return UNKNOWN if name in self.resources else None
        if LATER in found.attributes and not (path and path[0] in found.attributes):
            return UNKNOWN
        failures = found.attributes.get(FAILURES, {})
        if path and path[0] in failures:
            raise TemplateFault(f"Error in {name} output {path[0]}: {failures[path[0]]}")
        if path and path[0] == CONSOLES and CONSOLES not in found.attributes:
            raise TemplateFault(
                f"{CONSOLES} are told by outputs of a server's own stack alone, to who asks for these"
            )
        if path and MEMBERS in found.attributes:
            return self._of_members(found.attributes, *path)
        return part_of(found.attributes, path, self._resolver.count) if path else found.attributes

    def _of_members(self, told: Mapping[str, Any], first: Any, *path: Any) -> Any:
        """What a stack within tells itself, or one resource in it; of a group also the same part of each: a list, or an object by their names."""
        members, count = told[MEMBERS], self._resolver.count
        if str(first).startswith("resource."):
            _, name, *rest = str(first).split(".", 2)
            return part_of(members, [name, *(rest + list(path) or [REFERENCE])], count)
        if first in told or "refs_map" not in told:  # which groups have
            return part_of(told, [first, *path], count)
        if first in {"attributes", "outputs"}:
            return {name: part_of(one, path, count) for name, one in members.items()}
        path = path if first == "outputs_list" else (first, *path)
        return [part_of(one, path, count) for one in members.values()]

    def _check(self, name: str) -> None:
        if name not in self.template.resources:
            text = f'the specified reference "{name}" is incorrect{nearest(name, self.template.resources)}'
            raise TemplateFault(text, kind="InvalidTemplateReference")

    def file(self, name: str) -> str:
        """See `functions.Scope`."""
        if name not in self._files:
            raise TemplateFault(
                f'No content found in the "files" section for get_file path: {name}'
            )
        return self._files[name]

    def condition(self, name: str) -> bool:
        """See `functions.Scope`."""
        if name not in self.template.conditions:
            raise TemplateFault(
                f'Invalid condition "{name}"{nearest(name, self.template.conditions)}'
            )
        if name not in self._holding:
            self._holding[name] = None
            self._holding[name] = self.holds(self.template.conditions[name], f"conditions.{name}")
        found = self._holding[name]
        if found is None:
            raise TemplateFault(f'the condition "{name}" asks for itself', "conditions")
        return found

    def facade(self, name: str) -> Any:
        """See `functions.Scope`."""
        return self._facade.get(name)

    def exported(self) -> dict[str, Any]:
        """What other stacks will find, by name; UNKNOWN what is not known yet. Raises TemplateFault."""
        found = {}
        for name, one in self.template.outputs.items():
            if one.export is None or (
                one.condition is not None
                and not self.holds(one.condition, f"outputs.{name}.condition")
            ):
                continue
            export = self.value(one.export, f"outputs.{name}.export")
            if not isinstance(export, str) or not 0 < len(export) <= EXPORT_CHARS_MAX:
                raise TemplateFault("the name of an export must be known, and short", name)
            if export in found:
                raise TemplateFault(f"Duplicate Export names : {export}", name)
            found[export] = self.value(one.value, f"outputs.{name}")
        return found

    def output(self, name: str) -> Any:
        """What the stack tells under this name; None when its condition does not hold, and when it cannot be told: see `failures`."""
        found = self.foreseen(name)
        return None if has_unknown(found) else found

    def foreseen(self, name: str) -> Any:
        """The same with UNKNOWN where something is not known yet."""
        one = self.template.outputs[name]
        if one.condition is not None and not self.holds(one.condition, f"outputs.{name}.condition"):
            return None
        try:
            found = self.value(one.value, f"outputs.{name}")
        except TemplateFault as error:
            self.failures[name] = self.without_hidden(error.message)
            return None
        except MALFORMED_VALUE_ERRORS as error:
            reraise_programming_error(error)
            why = f"it is not of the form that it must have ({error!r})"
            self.failures[name] = self.without_hidden(why)[:255]
            return None
        return None if found is NOTHING else found
