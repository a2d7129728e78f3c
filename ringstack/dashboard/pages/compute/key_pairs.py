"""Key pairs page: the user's SSH keys for servers."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote, urlencode

from core.errors import Refused
from core.http.message import Response
from ringstack.dashboard import login
from ringstack.dashboard.pages.compute.servers import ROWS_MAX, call_api
from ringstack.dashboard.render import show
from ringstack.dashboard.request_context import PREFIX, PageRequest, delete_each, page_message

IMPORT_VERSION = "2.92"  # Allows "@" and "." in names, but no longer generates keys.


async def list_names(context: PageRequest) -> list[str]:
    """Return the names of the user's key pairs."""
    body = await call_api(context, "GET", "/os-keypairs")
    return [entry["keypair"]["name"] for entry in body["keypairs"]]


async def create(context: PageRequest, name: str, public_key: str) -> dict[str, Any]:
    """Import a public key, or generate a pair if `public_key` is empty.

    Returns:
        The key pair. Only a generated pair has `private_key`.

    Raises:
        Refused: The name or the key is invalid, or the name is in use.
    """
    if "PRIVATE KEY" in public_key:
        raise Refused("PrivateKey", "This is a private key. Use the public key, from a .pub file.")
    spec = {"name": name, "type": "ssh"} | ({"public_key": public_key} if public_key else {})
    version = IMPORT_VERSION if public_key else ""
    body = await call_api(context, "POST", "/os-keypairs", {"keypair": spec}, version=version)
    return dict(body["keypair"])


async def delete_key_pair(context: PageRequest, name: str) -> None:
    """Delete one of the user's key pairs."""
    await call_api(context, "DELETE", f"/os-keypairs/{quote(name, safe='')}")


async def key_pairs(
    context: PageRequest, message: str = "", new_key_pair: dict[str, Any] | None = None
) -> Response:
    """Render the user's key pairs, below any private key that was just generated."""
    after = context.query.get("after", "")
    query = urlencode({"limit": ROWS_MAX} | ({"marker": after} if after else {}))
    listing = await call_api(context, "GET", f"/os-keypairs?{query}")
    rows = [entry["keypair"] for entry in listing["keypairs"]]
    return await show(
        context,
        "key-pairs.html",
        400 if message else 200,
        rows=rows,
        more=rows[-1]["name"] if "keypairs_links" in listing else "",
        message=message,
        new_key_pair=new_key_pair,
    )


async def generate(context: PageRequest) -> Response:
    """Generate a key pair, and show its private key once."""
    try:
        key_pair = await create(context, context.field("name").strip(), "")
    except Refused as error:
        return await key_pairs(context, page_message(error))
    return await key_pairs(context, new_key_pair=key_pair)


async def import_key(context: PageRequest) -> Response:
    """Import a pasted or uploaded public key."""
    pasted, uploaded = (context.field(name).strip() for name in ("public_key", "public_key_file"))
    try:
        if bool(pasted) == bool(uploaded):
            raise Refused("OneKey", "Either paste a public key or select a file.")
        await create(context, context.field("import_name").strip(), pasted or uploaded)
    except Refused as error:
        return await key_pairs(context, page_message(error))
    return login.redirect(f"{PREFIX}/key-pairs")


async def delete(context: PageRequest) -> Response:
    """Delete the selected key pairs after a confirmation."""
    selected = context.form.get("keypair", [])
    if selected and context.field("sure") != "yes":
        return await show(
            context,
            "confirm-delete.html",
            kind="keypair",
            plural="key-pairs",
            items=[(name, name) for name in selected],
            dependents=dict.fromkeys(selected, ("Existing servers still accept this key.",)),
        )
    await delete_each(selected, lambda name: delete_key_pair(context, name))
    return login.redirect(f"{PREFIX}/key-pairs")
