"""The form that creates or updates a stack: a template, its files and its parameters.

The console stores no state, so each submission carries the template, which is validated again.
"""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard.form_values import is_number
from ringstack.dashboard.pages.compute import stack_parameters
from ringstack.dashboard.pages.compute.stack_choices import add_resource_choices
from ringstack.dashboard.pages.compute.stack_source import (
    Source,
    digest,
    files_by_path,
    merge_files,
    unix_newlines,
)
from ringstack.dashboard.pages.compute.stacks import SERVICE, call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PageRequest

TIMEOUT_MINUTES_MAX = 1440
NO_PARAMETERS_SHOWN = "none"  # Value of `shown_parameters` in the form's first step.
MISSING_FILE = re.compile(r'is not among the files|No content found in the "files" section')
BAD_REQUEST_PREFIX = f"{SERVICE} returned 400: "


class StoredStack(NamedTuple):
    """A stack that is being updated. `environment` has masks in place of hidden values."""

    stack: dict[str, Any]
    template: str
    files: dict[str, str]
    environment: dict[str, Any]


class StackForm:
    """The state of the form, from the request or else from `template` and the `stored` stack."""

    def __init__(
        self, context: PageRequest, template: str = "", stored: StoredStack | None = None
    ) -> None:
        self._context, self.stored = context, stored
        self._fields = {name: context.form.get(name, []) for name in context.submitted_fields}
        self._pasted = unix_newlines(context.field("template"))
        uploaded = unix_newlines(context.field("template_file"))
        files = merge_files(context.form.get("kept_file", []), context.uploads.get("files", []))
        self.source = Source(uploaded or self._pasted or template, files)
        self._files: dict[str, str] = {}  # The uploaded files by path, set by `validate`.
        self.validation: dict[str, Any] | None = None
        self.parameters: list[stack_parameters.Parameter] = []
        self.name = context.field("name")
        self.timeout, self.rollback = context.field("timeout"), bool(context.field("rollback"))
        if stored is not None and "timeout" not in self._fields:
            self.timeout = str(stored.stack["timeout_mins"] or "")
            self.rollback = self.rollback or not stored.stack["disable_rollback"]

    async def validate(self) -> None:
        """Validate the template and create the parameter fields. Raises Refused."""
        self._check_template_fields()
        self._files = await self._context.console.env.offload(self._files_by_path)
        body: dict[str, Any] = {"template": self.source.template, "files": self._files}
        stored_values: dict[str, Any] = {}
        if self.stored is not None:
            environment = self.stored.environment
            defaults = environment["parameter_defaults"]
            stored_values = defaults | environment["parameters"]
            body["files"] = self.stored.files | body["files"]
            body["environment"] = {
                "resource_registry": environment["resource_registry"],
                "parameter_defaults": {
                    name: value
                    for name, value in defaults.items()
                    if value != stack_parameters.MASK
                },
            }
        validation = await call_api(self._context, "POST", "/validate", body)
        if len(validation["Parameters"]) > (limit := stack_parameters.PARAMETERS_MAX):
            message = f"The template has more than {limit} parameters. Use the openstack command."
            raise Refused("TooMany", message)
        self.validation = validation
        self.parameters = stack_parameters.parameters_of(
            validation["Parameters"], stored_values, self._fields
        )

    def _check_template_fields(self) -> None:
        if "template_file" in self._context.uploads:
            if not self._context.field("template_file"):
                raise Refused("NoTemplate", "The template file is empty.")
            if self._pasted and digest(self._pasted) != self._context.field("shown_template"):
                self.source = self.source._replace(template=self._pasted)
                message = "Either upload a template file or enter the template, but not both."
                raise Refused("TwoTemplates", message)
        elif not self.source.template or ("template" in self._fields and not self._pasted):
            raise Refused("NoTemplate", "Upload a template file or paste a template.")

    def _files_by_path(self) -> dict[str, str]:
        if self.stored is None:
            return files_by_path(self.source)
        registry = json.dumps(self.stored.environment["resource_registry"], ensure_ascii=False)
        return files_by_path(self.source, [registry, *self.stored.files.values()])

    @property
    def parameters_digest(self) -> str:
        """The hash of the parameter declarations that the form shows."""
        if self.validation is None:
            return NO_PARAMETERS_SHOWN
        return digest(self.validation["Parameters"])

    @property
    def needs_review(self) -> bool:
        """True if the submitted form did not show the parameters of the submitted template."""
        return self._context.field("shown_parameters") not in {"", self.parameters_digest}

    @property
    def secrets_to_reenter(self) -> set[str]:
        """The password fields that the user filled in, and that are empty when shown again.

        An empty field would silently restore the default or the stored value.
        """
        form = self._context.form
        return {name for name in form if name.startswith(stack_parameters.SECRET_PREFIX)} | {
            *form.get("reenter", [])
        }

    def request_body(self) -> dict[str, Any]:
        """Return the body of a create or update request. Raises Refused for an invalid field."""
        for parameter in self.parameters:
            if parameter.field_name in self.secrets_to_reenter and not parameter.submitted:
                message = f"Enter {parameter.schema['Label']} again: hidden values are not kept."
                raise Refused("NoSecret", message)
        body: dict[str, Any] = {
            "parameters": stack_parameters.changed_values(self.parameters),
            "disable_rollback": not self.rollback,
        }
        # A member that sends a template or files loses the hidden values of an administrator.
        if self.stored is None or self.source.template != self.stored.template:
            body["template"] = self.source.template
        if self._files:
            body["files"] = self._files
        if self.timeout or (self.stored is not None and self.stored.stack["timeout_mins"]):
            if not is_number(self.timeout) or not 1 <= int(self.timeout) <= TIMEOUT_MINUTES_MAX:
                message = f"The timeout must be from 1 to {TIMEOUT_MINUTES_MAX} minutes."
                raise Refused("BadTimeout", message)
            body["timeout_mins"] = int(self.timeout)
        return body

    async def show(self, status: int = 200, **template_vars: Any) -> Response:
        """Render the form. Without a valid template, it has no parameter fields."""
        await add_resource_choices(self._context, self.parameters)
        stack_parameters.limit_options(self.parameters)
        validation = self.validation or {}
        was_first_step = self._context.field("shown_parameters") == NO_PARAMETERS_SHOWN
        variables = {
            "form": self,
            "stack": self.stored and self.stored.stack,
            "groups": stack_parameters.grouped(
                self.parameters, validation.get("ParameterGroups", [])
            ),
            "warnings": validation.get("Warnings", []),
            "has_new_parameters": bool(validation) and self.needs_review and not was_first_step,
            "template_digest": digest(self.source.template),
            "kept_files": {
                name: json.dumps([name, text]) for name, text in self.source.files.items()
            },
            "carried_fields": [
                (name, value)
                for name, values in sorted(self._fields.items())
                if name.startswith(stack_parameters.PLAIN_PREFIX)
                for value in values or [""]
            ],
            "timeout_max": TIMEOUT_MINUTES_MAX,
            "message": "",
            "examples": {},
            "preview": None,
        }
        return await show(self._context, "stack-form.html", status, **variables | template_vars)

    async def show_error(self, error: Refused, **template_vars: Any) -> Response:
        """Render the form with the reason for its rejection. An expired session is raised."""
        if error.code == "LogIn":
            raise error
        secrets = [self._context.field(name) for name in self.secrets_to_reenter]
        message = stack_parameters.attach_error(
            error.message.removeprefix(BAD_REQUEST_PREFIX), self.parameters, secrets
        )
        if MISSING_FILE.search(message):
            message += ". Select the file under “Additional files”."
        return await self.show(400, message=message, **template_vars)
