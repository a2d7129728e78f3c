"""Stack creation from an uploaded template, a pasted template or an example."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from core.errors import NotFound, Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute.stack_form import StackForm
from ringstack.dashboard.pages.compute.stacks import call_api, stack_url
from ringstack.dashboard.request_context import PageRequest

EXAMPLES_DIRECTORY = Path(__file__).parents[2] / "stack_examples"


class Example(NamedTuple):
    """An example template. It needs the same services as the console page `required_page`."""

    title: str
    summary: str
    required_page: str


EXAMPLES = {
    "volume": Example("Volume", "One block storage volume.", "volumes"),
    "network": Example("Network", "A private network, a subnet and a router.", "networks"),
    "web-server": Example(
        "Web server", "A server with its own network and a floating IP.", "servers/new"
    ),
}
EXAMPLE_TEXTS = {name: (EXAMPLES_DIRECTORY / f"{name}.yaml").read_text() for name in EXAMPLES}


def _available_examples(context: PageRequest) -> dict[str, Example]:
    return {
        name: example
        for name, example in EXAMPLES.items()
        if context.session.offers(example.required_page)
    }


async def new_stack(context: PageRequest) -> Response:
    """Render the choice of a template, or the parameter form of the `example` in the query."""
    examples, name = _available_examples(context), context.query.get("example")
    if name is None:
        return await StackForm(context).show(examples=examples)
    if name not in examples:
        raise NotFound("NoExample", "Example not found.")
    form = StackForm(context, EXAMPLE_TEXTS[name])
    try:
        await form.validate()
    except Refused as error:
        return await form.show_error(error)
    return await form.show()


async def create_stack(context: PageRequest) -> Response:
    """Create a stack, unless the user has yet to see the parameters of the submitted template."""
    form = StackForm(context)
    try:
        await form.validate()
        if form.needs_review:
            return await form.show()
        body = {"stack_name": form.name, **form.request_body()}
        created = await call_api(context, "POST", "/stacks", body)
    except Refused as error:
        return await form.show_error(error, examples=_available_examples(context))
    return login.redirect(stack_url(created["stack"]["id"]))
