"""A bucket through the S3 API: requests signed with a key of the visitor's own, documents as elements, refusals in the object store's words.

Requests go from here to the object store of this machine. A bucket is always the visitor's own project's: one of the same name that another
project has is refused.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple
from xml.sax.saxutils import escape

from lxml import etree

from core.api.client import Reply
from core.auth.s3_signature import Account, path_of, signed_url
from core.errors import NotFound, Refused, RingstackError, Unavailable
from dashboard.request_context import PageRequest, noted, raise_for_status
from dashboard.session import Session

HOST = "localhost"  # below which buckets are parts of the path
LIFE_S = 60
ABSENT = frozenset(  # what the API says of a configuration that was never made
    {
        "NoSuchBucketPolicy",
        "NoSuchCORSConfiguration",
        "NoSuchLifecycleConfiguration",
        "NoSuchObjectLockConfiguration",
        "NoSuchPublicAccessBlockConfiguration",
        "NoSuchWebsiteConfiguration",
        "ObjectLockConfigurationNotFoundError",
        "OwnershipControlsNotFoundError",
        "ServerSideEncryptionConfigurationNotFoundError",
    }
)
LINES = {"\r": "&#13;", "\n": "&#10;", "\t": "&#9;"}  # which readers of XML would change


class Element(NamedTuple):
    """A part of a document: a text, or more elements."""

    name: str
    text: str = ""
    parts: tuple[Element, ...] = ()

    def all(self, name: str) -> list[Element]:
        """The parts of that name."""
        return [one for one in self.parts if one.name == name]

    def at(self, *names: str) -> str:
        """The text of the first element on a way down, "" where there is none."""
        found = self
        for name in names:
            below = found.all(name)
            if not below:
                return ""
            found = below[0]
        return found.text

    def render(self) -> str:
        """As it is sent."""
        inner = "".join(one.render() for one in self.parts) or escape(self.text, LINES)
        return f"<{self.name}>{inner}</{self.name}>"


def element(name: str, *parts: Element | str) -> Element:
    """An element of texts or of other elements."""
    text = "".join(one for one in parts if isinstance(one, str))
    return Element(name, text, tuple(one for one in parts if isinstance(one, Element)))


def parse(body: bytes) -> Element:
    """A document of the object store. Raises Unavailable when it is none."""
    parser = etree.XMLParser(resolve_entities=False, no_network=True, remove_comments=True)
    try:
        return _element(etree.fromstring(body, parser))
    except etree.XMLSyntaxError:
        raise Unavailable("NoDocument", "The object store's answer cannot be read.") from None


def _element(source: Any) -> Element:
    name = etree.QName(source).localname
    return Element(name, source.text or "", tuple(_element(one) for one in source))


async def account_of(visit: PageRequest) -> Account:
    """A key of the visitor's own for this project, made when there is none. Raises Refused("NoKey") for who may not make one."""
    session = visit.session
    top = f"/identity/v3/users/{session.user_id}/credentials/OS-EC2"
    listed = raise_for_status("The identity service", await visit.ask("GET", top)).body[
        "credentials"
    ]
    own = [one for one in listed if one["tenant_id"] == session.project_id and one["secret"]]
    if not own:
        made = await visit.ask("POST", top, {"tenant_id": session.project_id})
        if made.status == 403:
            raise Refused("NoKey", _no_key(session))
        own = [raise_for_status("The identity service", made).body["credential"]]
    return Account(own[0]["access"], own[0]["secret"], visit.site.region)


def _no_key(session: Session) -> str:
    """Readers may use a key and not make one."""
    return (
        "This needs a key for S3, which you may not make yourself. An administrator can make it for you: "
        f"openstack ec2 credentials create --user {session.user_id} --project {session.project_id}"
    )


class Bucket:
    """A bucket of the visitor's project."""

    def __init__(self, visit: PageRequest, account: Account, name: str) -> None:
        self._visit = visit
        self._account = account
        self.name = name

    async def ask(
        self,
        method: str,
        key: str = "",
        *,
        query: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
    ) -> Reply:
        """One request about the bucket or an object in it; headers named `x-amz-…` belong into the query.

        Raises NotFound, Refused and Unavailable with the API's own code and words.
        """
        site = self._visit.site
        asked = {"x-amz-expected-bucket-owner": self._visit.session.project_id, **(query or {})}
        url = signed_url(
            self._account,
            method,
            f"http://{HOST}",
            path_of(self.name, key),
            query=asked,
            life_s=LIFE_S,
            now_us=site.env.wall_us(),
        )
        target = url.removeprefix(f"http://{HOST}")
        told = {"Host": HOST, **(headers or {})}
        reply = await site.objects.call(method, target, body, headers=told)
        if reply.status >= 300:
            raise noted(_refusal(reply), reply.headers)
        return reply

    async def claim(self) -> None:
        """Have others find it by its name: whoever makes a container through Swift has not asked for that. Raises Refused."""
        try:
            await self.ask("PUT")
        except Refused as error:
            if error.code != "BucketAlreadyOwnedByYou":
                raise

    async def configuration(self, name: str) -> Element | None:
        """One of the bucket's configurations (`lifecycle`, `cors`); None where it has none."""
        try:
            return parse((await self.ask("GET", query={name: ""})).body)
        except RingstackError as error:
            if error.code in ABSENT:
                return None
            raise

    async def configure(self, name: str, wanted: Element | None) -> None:
        """Replace a configuration, or take it away."""
        if wanted is None:
            await self.ask("DELETE", query={name: ""})
            return
        await self.ask("PUT", query={name: ""}, body=wanted.render().encode())


async def bucket_of(visit: PageRequest) -> Bucket:
    """The bucket that a page is about."""
    return Bucket(visit, await account_of(visit), visit.place["bucket"])


def _refusal(reply: Reply) -> RingstackError:
    """What an answer that is no success says. A HEAD says nothing."""
    told = parse(reply.body) if reply.body.startswith(b"<?xml") else Element("Error")
    code = told.at("Code") or str(reply.status)
    kinds: dict[int, type[RingstackError]] = {404: NotFound}
    kind = kinds.get(reply.status, Unavailable if reply.status >= 500 else Refused)
    return kind(code, told.at("Message") or f"The object store answered {reply.status}.")
