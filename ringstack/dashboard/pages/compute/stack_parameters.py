"""Form fields for the parameters that Heat's template validation describes. Pure.

A form sends only the values that differ from the initial ones. Other parameters keep their stored
value or follow the template's default, as with `openstack stack update --existing`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple
from urllib.parse import quote

from ringstack.dashboard.pages.compute.stack_source import unix_newlines

# Hidden parameters have their own prefix, so that no later template can display their input.
PLAIN_PREFIX, SECRET_PREFIX = "parameter.", "secret."
MASK = "******"
TRUE_WORDS = frozenset({"t", "true", "on", "y", "yes", "1"})
SECRET_CHARS_MIN, SECRET_START_CHARS = 4, 8  # For finding secrets in error messages.
PARAMETERS_MAX = 250  # A form can submit at most `ringstack.dashboard.form_body.FIELDS_MAX` fields.
OPTIONS_MAX = 2000  # Per form. The time to render a list is quadratic in its options.
PARAMETER_ERROR = re.compile(
    r"Parameter '(.*?)' is invalid: (.*)|The Parameter \((.*)\) was not provided\.", re.DOTALL
)
Form = Mapping[str, Sequence[str]]  # The submitted fields. An empty field has no values.


class Choice(NamedTuple):
    """An option of a parameter. `name` is a resource's name, which may stand for `value`."""

    value: str
    label: str
    name: str = ""


@dataclass
class Parameter:
    """A template parameter and the state of its form field.

    Attributes:
        schema: The parameter's entry in the response of the validation.
        initial: The stored value or the default, as text. None if the parameter has neither.
        is_stored: True if the stack that is being updated has a value of its own.
        submitted: The submitted values, or None if the form did not have the field.
        choices: The allowed values or the project's resources. None for free text.
    """

    name: str
    schema: Mapping[str, Any]
    initial: str | None
    is_stored: bool = False
    submitted: Sequence[str] | None = None
    choices: Sequence[Choice] | None = None
    error: str = ""

    @property
    def is_hidden(self) -> bool:
        """True if the value must never be displayed."""
        return bool(self.schema["NoEcho"] == "true")

    @property
    def is_list(self) -> bool:
        """True for a comma-delimited list."""
        return bool(self.schema["Type"] == "CommaDelimitedList")

    @property
    def field_name(self) -> str:
        """The name of the form field."""
        return (SECRET_PREFIX if self.is_hidden else PLAIN_PREFIX) + quote(self.name, safe="")

    @property
    def text(self) -> str:
        """The value to display."""
        if self.is_hidden:
            return ""
        if self.submitted is None:
            return self.initial or ""
        return unix_newlines(",".join(self.submitted))

    @property
    def selected(self) -> list[str]:
        """The values of the selected options."""
        items = (item.strip() for item in self.text.split(",")) if self.is_list else [self.text]
        return [item for item in dict.fromkeys(items) if item]

    @property
    def options(self) -> list[Choice]:
        """The choices, which include the selected values with their spelling and order."""
        choices, selected = list(self.choices or ()), []
        for value in self.selected:
            matches = [choice for choice in choices if choice.value == value] or [
                choice for choice in choices if choice.name == value
            ]
            if len(matches) == 1:
                choices.remove(matches[0])
                selected.append(Choice(value, matches[0].label))
            else:
                selected.append(Choice(value, value if matches else f"{value} (not available)"))
        if self.is_list:
            return selected + choices
        positions = {choice.label: index for index, choice in enumerate(self.choices or ())}
        return sorted(selected + choices, key=lambda choice: positions.get(choice.label, -1))

    @property
    def control(self) -> str:
        """The kind of form control: an input type, "select", "checkboxes" or "textarea"."""
        if self.is_hidden:
            return "password"
        if self.choices is not None:
            return "checkboxes" if self.is_list else "select"
        if self.schema["Type"] == "Json" or "\n" in self.text:
            return "textarea"
        return "number" if self.schema["Type"] == "Number" else "text"

    @property
    def hint(self) -> str:
        """The description, followed by the format and the constraints."""
        description = str(self.schema["Description"]).strip()
        sentences = [description, self._format_hint(), self._constraint_hint()]
        if self.is_hidden and self.initial is not None:
            fallback = "keep the current value" if self.is_stored else "use the default"
            sentences.append(f"Leave empty to {fallback}")
        return " ".join(
            sentence if sentence[-1] in ".!?" else f"{sentence}."
            for sentence in sentences
            if sentence
        )

    def _format_hint(self) -> str:
        if self.choices is not None:
            return "" if self.choices else "The project has none to select"
        if self.is_list:
            return "Separate items with commas"
        return "A JSON value" if self.schema["Type"] == "Json" else ""

    def _constraint_hint(self) -> str:
        if self.choices is not None:
            return ""
        if description := self.schema.get("ConstraintDescription"):
            return "" if description == self.error else str(description).strip()
        length_unit = " characters" if self.schema["Type"] == "String" else " items"
        for suffix, unit in (("Value", ""), ("Length", length_unit)):
            low, high = self.schema.get(f"Min{suffix}"), self.schema.get(f"Max{suffix}")
            if low is not None and high is not None:
                return f"From {low} to {high}{unit}"
            if low is not None or high is not None:
                return f"At least {low}{unit}" if high is None else f"At most {high}{unit}"
        pattern = self.schema.get("AllowedPattern")
        return f"Must match the pattern {pattern}" if pattern else ""


def value_text(parameter_type: str, value: Any) -> str:
    """Format a default, a stored value or an allowed value for a form field."""
    if parameter_type == "Boolean":
        return str(str(value).strip().lower() in TRUE_WORDS).lower()
    if parameter_type == "CommaDelimitedList" and isinstance(value, list):
        return ",".join(map(str, value))
    if isinstance(value, str):
        return unix_newlines(value)
    return json.dumps(value, indent=2 if parameter_type == "Json" else None, ensure_ascii=False)


def parameters_of(
    schemas: Mapping[str, Mapping[str, Any]], stored: Mapping[str, Any], form: Form
) -> list[Parameter]:
    """Return the parameters of a validated template, with the `stored` and submitted values."""
    parameters = []
    for name, schema in schemas.items():
        kind, value = schema["Type"], stored.get(name, schema.get("Default"))
        has_value = value is not None and (kind, value) != ("Number", "")
        initial = value_text(kind, value) if has_value else None
        parameter = Parameter(name, schema, initial, is_stored=name in stored)
        parameter.submitted = form.get(parameter.field_name)
        allowed = schema.get("AllowedValues", [True, False] if kind == "Boolean" else None)
        if allowed is not None and not parameter.is_hidden:
            texts = (value_text(kind, allowed_value) for allowed_value in allowed)
            parameter.choices = [Choice(text, text or "None") for text in texts]
        parameters.append(parameter)
    return parameters


def limit_options(parameters: Sequence[Parameter]) -> None:
    """Turn the longest lists into text fields, so that at most `OPTIONS_MAX` options remain."""

    def option_count(parameter: Parameter) -> int:
        return 0 if parameter.choices is None else len(parameter.choices) + len(parameter.selected)

    total = 0
    for parameter in sorted(parameters, key=option_count):
        total += option_count(parameter)
        if total > OPTIONS_MAX:
            parameter.choices = None


def changed_values(parameters: Sequence[Parameter]) -> dict[str, str]:
    """Return the submitted values that differ from the initial ones, by parameter name."""
    values = {}
    for parameter in parameters:
        if parameter.is_hidden:
            if parameter.submitted:
                values[parameter.name] = parameter.submitted[0]
        elif parameter.text != (parameter.initial or ""):
            values[parameter.name] = parameter.text
    return values


def grouped(
    parameters: Sequence[Parameter], groups: Sequence[Mapping[str, Any]]
) -> list[tuple[str, str, list[Parameter]]]:
    """Return the label, description and parameters of each group. Ungrouped ones come last."""
    ungrouped = {parameter.name: parameter for parameter in parameters}
    sections = [
        (
            str(group.get("label") or "Parameters"),
            str(group.get("description") or ""),
            [ungrouped.pop(name) for name in group["parameters"]],
        )
        for group in groups
    ]
    sections.append(("Other parameters" if groups else "Parameters", "", [*ungrouped.values()]))
    return [section for section in sections if section[2]]


def attach_error(message: str, parameters: Sequence[Parameter], secrets: Collection[str]) -> str:
    """Attach an API error to the parameter that it names, and return the form's message.

    The API may quote a rejected value. Neither message contains any of the submitted `secrets`.
    """
    match = PARAMETER_ERROR.fullmatch(message)
    for parameter in parameters:
        if match is None or parameter.name not in {match[1], match[3]}:
            continue
        if match[2] is None:
            parameter.error = "A value is required."
        elif parameter.is_hidden:
            description = parameter.schema.get("ConstraintDescription")
            parameter.error = description or "The value has the wrong type or format."
        else:
            parameter.error = _without_secrets(match[2], secrets)
        return f"{parameter.schema['Label']}: {parameter.error}"
    return _without_secrets(message, secrets)


def _without_secrets(message: str, secrets: Collection[str]) -> str:
    for secret in secrets:
        if len(secret) >= SECRET_CHARS_MIN:
            message = message.replace(secret, MASK)
            if secret[:SECRET_START_CHARS] in message:  # The API shortens long values.
                return "The request was rejected for a reason that quotes a hidden parameter."
    return message
