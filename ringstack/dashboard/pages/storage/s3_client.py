"""S3 API client for the console, which signs requests with the user's own key.

Requests go to this machine's object store. XML documents are represented as elements, and errors
keep the store's code and message. A bucket must belong to the user's project; another project's
bucket of the same name is rejected.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple
from xml.sax.saxutils import escape

from lxml import etree

from core.aws.s3_signature import Account, path_of, signed_url
from core.errors import NotFound, Refused, RingstackError, Unavailable
from core.http.client import Reply
from ringstack.dashboard.pages.identity.key_client import create_key, list_own_keys
from ringstack.dashboard.request_context import PageRequest, with_request_id
from ringstack.dashboard.session import Session

HOST = "localhost"  # This host name selects path-style addressing.
SIGNATURE_TTL_S = 60
CONSOLE_KEY = {"name": "Web console", "permission": "full", "console": True}
NOT_CONFIGURED_CODES = frozenset(  # Error codes that mean a configuration has not been set.
    {
        "NoSuchBucketPolicy",
        "NoSuchCORSConfiguration",
        "NoSuchLifecycleConfiguration",
        "NoSuchObjectLockConfiguration",
        "NoSuchPublicAccessBlockConfiguration",
        "NoSuchWebsiteConfiguration",
        "ObjectLockConfigurationNotFoundError",
        "OwnershipControlsNotFoundError",
        "ReplicationConfigurationNotFoundError",
        "ServerSideEncryptionConfigurationNotFoundError",
    }
)
# XML parsers would normalise these characters.
WHITESPACE_ESCAPES = {"\r": "&#13;", "\n": "&#10;", "\t": "&#9;"}


class Element(NamedTuple):
    """XML element that contains either text or child elements."""

    name: str
    text: str = ""
    children: tuple[Element, ...] = ()

    def find_all(self, name: str) -> list[Element]:
        """Return the children with this name."""
        return [child for child in self.children if child.name == name]

    def text_at(self, *names: str) -> str:
        """Return the text at a path of child names, taking first matches, or ""."""
        current = self
        for name in names:
            matches = current.find_all(name)
            if not matches:
                return ""
            current = matches[0]
        return current.text

    def render(self) -> str:
        """Serialise the element as XML."""
        inner = "".join(child.render() for child in self.children) or escape(
            self.text, WHITESPACE_ESCAPES
        )
        return f"<{self.name}>{inner}</{self.name}>"


def element(name: str, *parts: Element | str) -> Element:
    """Build an element from strings or child elements."""
    text = "".join(part for part in parts if isinstance(part, str))
    return Element(name, text, tuple(part for part in parts if isinstance(part, Element)))


def parse(body: bytes) -> Element:
    """Parse an XML response, or raise Unavailable if it is malformed."""
    parser = etree.XMLParser(resolve_entities=False, no_network=True, remove_comments=True)
    try:
        return _element(etree.fromstring(body, parser))
    except etree.XMLSyntaxError:
        raise Unavailable("NoDocument", "The object store returned an invalid response.") from None


def _element(source: Any) -> Element:
    name = etree.QName(source).localname
    return Element(name, source.text or "", tuple(_element(child) for child in source))


async def get_or_create_account(context: PageRequest) -> Account:
    """Return the console's own S3 key for this user and project, creating it if needed.

    The key has no scope and no expiry, and always has the user's current roles. If the operator's
    policy forbids creating it, another full-access key of the user is returned.

    Raises:
        Refused: The user has no such key and may not create one (code "NoKey").
    """
    usable = [key for key in await list_own_keys(context) if key["secret"] and key["enabled"]]
    signing_key = next((key for key in usable if key["console"]), None)
    if signing_key is None:
        try:
            signing_key = await create_key(context, context.session.user_id, CONSOLE_KEY)
        except Refused as error:
            if error.code != "403":
                raise
            if not usable:
                raise Refused("NoKey", _no_key_message(context.session)) from None
            signing_key = usable[0]
    return Account(signing_key["id"], signing_key["secret"], context.console.region)


def _no_key_message(session: Session) -> str:
    """Return the error message for a user that may use a key but not create one."""
    return (
        "This page requires an S3 access key, which you cannot create. An administrator "
        "can create one: "
        f"openstack ec2 credentials create --user {session.user_id} --project {session.project_id}"
    )


class Bucket:
    """S3 client for one bucket of the user's project."""

    def __init__(self, context: PageRequest, account: Account, name: str) -> None:
        self._page_request = context
        self._account = account
        self.name = name

    def service(self) -> Bucket:
        """Return a client for the requests that name no bucket."""
        return Bucket(self._page_request, self._account, "")

    async def request(
        self,
        method: str,
        key: str = "",
        *,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
    ) -> Reply:
        """Send a request for the bucket or one of its objects.

        Pass `x-amz-…` headers in `query`.

        Raises NotFound, Refused or Unavailable with the API's error code and message.
        """
        console = self._page_request.console
        full_query = {
            "x-amz-expected-bucket-owner": self._page_request.session.project_id,
            **(query or {}),
        }
        url = signed_url(
            self._account,
            method,
            f"http://{HOST}",
            path_of(self.name, key),
            query=full_query,
            life_s=SIGNATURE_TTL_S,
            now_us=console.env.wall_us(),
        )
        target = url.removeprefix(f"http://{HOST}")
        request_headers = {"Host": HOST, **(headers or {})}
        reply = await console.objects.call(method, target, body, headers=request_headers)
        if reply.status >= 300:
            raise with_request_id(_error_from_reply(reply), reply.headers)
        return reply

    async def register_name(self) -> None:
        """Claim the bucket's name in the global S3 namespace with CreateBucket, or raise Refused.

        A container that was created through Swift has not claimed its name yet.
        Raises NotFound if the bucket no longer exists, because CreateBucket would recreate it.
        """
        await self.request("GET", query={"location": ""})
        try:
            await self.request("PUT")
        except Refused as error:
            if error.code != "BucketAlreadyOwnedByYou":
                raise

    async def configuration(self, name: str) -> Element | None:
        """Return a bucket configuration such as `lifecycle` or `cors`, or None if unset."""
        try:
            return parse((await self.request("GET", query={name: ""})).body)
        except RingstackError as error:
            if error.code in NOT_CONFIGURED_CODES:
                return None
            raise

    async def configure(self, name: str, config: Element | None) -> None:
        """Replace a bucket configuration, or delete it if `config` is None."""
        if config is None:
            await self.request("DELETE", query={name: ""})
            return
        await self.request("PUT", query={name: ""}, body=config.render().encode())


async def bucket_of(context: PageRequest) -> Bucket:
    """Return a client for the bucket named in the request path."""
    return Bucket(context, await get_or_create_account(context), context.path_params["bucket"])


def _error_from_reply(reply: Reply) -> RingstackError:
    """Convert an error response to an exception. HEAD responses have no error body."""
    error_document = parse(reply.body) if reply.body.startswith(b"<?xml") else Element("Error")
    code = error_document.text_at("Code") or str(reply.status)
    kinds: dict[int, type[RingstackError]] = {404: NotFound}
    kind = kinds.get(reply.status, Unavailable if reply.status >= 500 else Refused)
    return kind(
        code, error_document.text_at("Message") or f"The object store returned {reply.status}."
    )
