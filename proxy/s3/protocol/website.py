"""Static website configuration, redirects and error pages. Pure.

All request and configuration data that enters a page or a Location header is escaped here.

Reference: Amazon S3 User Guide, "Hosting a static website using Amazon S3".
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from html import escape
from http import HTTPStatus
from urllib.parse import quote

import msgspec

from core.decoding import DECODE_ERRORS
from core.errors import Corrupt
from proxy.s3.protocol.errors import S3Error, invalid_argument
from proxy.s3.protocol.xml import Node, document, element

ATTRIBUTE = "s3:website"
RULES_MAX = 50
# A bucket's record, with all its configurations, is limited to 64 KiB.
STORED_BYTES_MAX = 32 * 1024
REDIRECTS = frozenset({301, 302, 303, 304, 305, 307, 308})
MOVED = 301
PATH_SAFE = "/-._~!$&'()*+,;=:@"
URL_SAFE = PATH_SAFE + "?#%"  # A replacement may include a query or already be encoded.
_HOST = re.compile(r"[0-9A-Za-z._~:\[\]/%-]+")


class Redirect(msgspec.Struct, frozen=True, omit_defaults=True):
    """A redirect target.

    Unset fields ("", 0 or None) keep the request's value.

    `key` replaces the whole key, and `prefix` replaces the prefix in the rule's condition.
    """

    host: str = ""
    protocol: str = ""
    code: int = 0
    key: str | None = None
    prefix: str | None = None


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """A redirect for keys with `prefix`. A nonzero `status` limits it to that error."""

    redirect: Redirect
    prefix: str | None = None
    status: int = 0


class Website(msgspec.Struct, frozen=True, omit_defaults=True):
    """A website configuration.

    `index` is the suffix appended to folder names, and `error` is the key of the error document, or
    empty.
    """

    index: str = ""
    error: str = ""
    everything: Redirect | None = None
    rules: tuple[Rule, ...] = ()

    def rule_for(self, key: str, status: int = 0) -> Rule | None:
        """Return the first matching rule, or None.

        `status` is 0 before the object lookup, or the error status after a failed one.
        """
        for rule in self.rules:
            if rule.status == status and key.startswith(rule.prefix or ""):
                return rule
        return None


def redirect_url(redirect: Redirect, base_url: str, key: str, query: str, prefix: str = "") -> str:
    """Return the URL to which a request is redirected.

    `base_url` is the request's SCHEME://HOST[:PORT], and `prefix` is the rule's prefix.
    """
    scheme, _, host = base_url.partition("://")
    if redirect.key is not None:
        path = quote(redirect.key, safe=URL_SAFE)
    elif redirect.prefix is not None:
        path = quote(redirect.prefix, safe=URL_SAFE) + quote(key[len(prefix) :], safe=PATH_SAFE)
    else:
        path = quote(key, safe=PATH_SAFE)
    url = f"{redirect.protocol or scheme}://{redirect.host or host}/{path}"
    return f"{url}?{query}" if query and "?" not in path else url


def host_suffixes(domains: Sequence[str], region: str) -> tuple[str, ...]:
    """Return the suffixes that follow the bucket name in website hosts."""
    forms = (f".s3-website.{region}.", f".s3-website-{region}.", ".s3-website.")
    return tuple(form + domain for domain in domains for form in forms)


def error_page(
    error: S3Error, ids: Sequence[tuple[str, str]], document_error: S3Error | None
) -> bytes:
    """Render an HTML error page.

    `ids` identifies the request, and `document_error` is the error from fetching the custom error
    document.
    """
    title = f"{error.status} {HTTPStatus(error.status).phrase}"
    parts = [f"<h1>{title}</h1>", _render_details(error, ids)]
    if document_error is not None:
        heading = "An Error Occurred While Attempting to Retrieve a Custom Error Document"
        parts += [f"<h3>{heading}</h3>", _render_details(document_error, ())]
    body = "\n".join(parts)
    page = f"<html>\n<head><title>{title}</title></head>\n<body>\n{body}\n<hr/>\n</body>\n</html>\n"
    return page.encode("utf-8", "replace")


def _render_details(error: S3Error, ids: Sequence[tuple[str, str]]) -> str:
    pairs = (("Code", error.code), ("Message", error.message), *error.fields, *ids)
    rows = "\n".join(f"<li>{name}: {escape(value)}</li>" for name, value in pairs)
    return f"<ul>\n{rows}\n</ul>"


# -- Storage format -------------------------------------------------------------------------------


def encode_website(website: Website) -> str:
    """Encode a configuration as a bucket attribute. Raise InvalidRequest if too long."""
    text = msgspec.json.encode(website)
    if len(text) > STORED_BYTES_MAX:
        raise S3Error(
            "InvalidRequest",
            f"The website configuration exceeds the limit of {STORED_BYTES_MAX} bytes.",
        )
    return text.decode()


def website_of(attributes: Mapping[str, str]) -> Website | None:
    """Return a bucket's website configuration, if any. Raise Corrupt if unreadable."""
    text = attributes.get(ATTRIBUTE)
    return _decode_website(text) if text else None


@lru_cache(maxsize=256)
def _decode_website(text: str) -> Website:
    try:
        return msgspec.json.decode(text, type=Website)
    except DECODE_ERRORS as error:
        raise Corrupt("BadWebsite", f"the website configuration cannot be read: {error}") from None


# -- Wire format ----------------------------------------------------------------------------------


def parse_document(node: Node) -> Website:
    """Parse a `<WebsiteConfiguration>`, raising the same S3Error codes as Amazon."""
    _check_children(node, "IndexDocument", "ErrorDocument", "RedirectAllRequestsTo", "RoutingRules")
    redirect_all_node = node.one("RedirectAllRequestsTo")
    if redirect_all_node is not None:
        if len(node.children) > 1:
            text = (
                "RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules."
            )
            raise invalid_argument("RedirectAllRequestsTo", "not null", text)
        _check_children(redirect_all_node, "HostName", "Protocol")
        if not redirect_all_node.value("HostName"):
            raise S3Error("MalformedXML")
        return Website(everything=_parse_redirect(redirect_all_node))
    error = node.one("ErrorDocument")
    return Website(
        _parse_index(node), "" if error is None else _error_key(error), None, _parse_rules(node)
    )


def _parse_index(node: Node) -> str:
    index_node = node.one("IndexDocument")
    if index_node is None:
        text = "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty"
        raise invalid_argument("IndexDocument", "null", text)
    _check_children(index_node, "Suffix")
    suffix = index_node.value("Suffix")
    if suffix is None:
        raise S3Error("MalformedXML")
    if not suffix or "/" in suffix:
        text = "The IndexDocument Suffix is not well formed"
        raise invalid_argument("IndexDocument", suffix, text)
    return suffix


def _error_key(node: Node) -> str:
    _check_children(node, "Key")
    key = node.value("Key")
    if key is None:
        raise S3Error("MalformedXML")
    if not key:
        raise invalid_argument("ErrorDocument", key, "The ErrorDocument Key is not well formed")
    return key


def _parse_rules(node: Node) -> tuple[Rule, ...]:
    rules_node = node.one("RoutingRules")
    if rules_node is None:
        return ()
    _check_children(rules_node, "RoutingRule")
    if not rules_node.children:
        raise S3Error("MalformedXML")
    if len(rules_node.children) > RULES_MAX:
        text = (
            f"{len(rules_node.children)} routing rules provided, the number of routing rules "
            f"in a website configuration is limited to {RULES_MAX}."
        )
        raise S3Error("InvalidRequest", text)
    return tuple(_parse_rule(child) for child in rules_node.children)


def _parse_rule(node: Node) -> Rule:
    _check_children(node, "Condition", "Redirect")
    redirect, condition = node.one("Redirect"), node.one("Condition")
    if redirect is None:
        raise S3Error("MalformedXML")
    _check_children(
        redirect,
        "HostName",
        "Protocol",
        "HttpRedirectCode",
        "ReplaceKeyWith",
        "ReplaceKeyPrefixWith",
    )
    if condition is None:
        return Rule(_parse_redirect(redirect))
    _check_children(condition, "KeyPrefixEquals", "HttpErrorCodeReturnedEquals")
    if not condition.children:
        text = (
            "Condition cannot be empty. To redirect all requests without a condition, the "
            "condition element shouldn't be present."
        )
        raise S3Error("InvalidRequest", text)
    status = condition.value("HttpErrorCodeReturnedEquals")
    if status is not None and not re.fullmatch(r"[45][0-9]{2}", status):
        text = f"The provided HTTP error code ({status}) is not valid. Valid codes are 4XX or 5XX."
        raise S3Error("InvalidRequest", text)
    return Rule(_parse_redirect(redirect), condition.value("KeyPrefixEquals"), int(status or 0))


def _parse_redirect(node: Node) -> Redirect:
    host, protocol = node.value("HostName") or "", node.value("Protocol")
    if protocol not in {None, "http", "https"}:
        text = (
            "Invalid protocol, protocol can be http or https. If not defined the protocol "
            "will be selected automatically."
        )
        raise S3Error("InvalidRequest", text)
    if host and not _HOST.fullmatch(host):
        raise S3Error("InvalidRequest", f"The HostName {host!r} cannot be part of a URL.")
    code = node.value("HttpRedirectCode")
    if code is not None and code not in map(str, REDIRECTS):
        text = (
            f"The provided HTTP redirect code ({code}) is not valid. Valid codes are 3XX "
            "except 300."
        )
        raise S3Error("InvalidRequest", text)
    key, prefix = node.value("ReplaceKeyWith"), node.value("ReplaceKeyPrefixWith")
    if key is not None and prefix is not None:
        text = "You can only define ReplaceKeyPrefix or ReplaceKey but not both."
        raise S3Error("InvalidRequest", text)
    return Redirect(host, protocol or "", int(code or 0), key, prefix)


def _check_children(node: Node, *names: str) -> None:
    """Raise MalformedXML for text or unknown children, instead of ignoring them."""
    if node.text.strip() or any(child.name not in names for child in node.children):
        raise S3Error("MalformedXML")


def render(website: Website) -> bytes:
    """Render a `<WebsiteConfiguration>` document."""
    if website.everything is not None:
        redirect_xml = _render_redirect(website.everything)
        return document(
            "WebsiteConfiguration", f"<RedirectAllRequestsTo>{redirect_xml}</RedirectAllRequestsTo>"
        )
    parts = [f"<IndexDocument>{element('Suffix', website.index)}</IndexDocument>"]
    if website.error:
        parts.append(f"<ErrorDocument>{element('Key', website.error)}</ErrorDocument>")
    if website.rules:
        rules = "".join(_render_rule(rule) for rule in website.rules)
        parts.append(f"<RoutingRules>{rules}</RoutingRules>")
    return document("WebsiteConfiguration", *parts)


def _render_rule(rule: Rule) -> str:
    condition = ""
    if rule.status:
        condition += element("HttpErrorCodeReturnedEquals", rule.status)
    if rule.prefix is not None:
        condition += element("KeyPrefixEquals", rule.prefix)
    if condition:
        condition = f"<Condition>{condition}</Condition>"
    redirect = _render_redirect(rule.redirect)
    return f"<RoutingRule>{condition}<Redirect>{redirect}</Redirect></RoutingRule>"


def _render_redirect(redirect: Redirect) -> str:
    fields = {
        "HostName": redirect.host or None,
        "HttpRedirectCode": redirect.code or None,
        "Protocol": redirect.protocol or None,
        "ReplaceKeyPrefixWith": redirect.prefix,
        "ReplaceKeyWith": redirect.key,
    }
    return "".join(element(name, value) for name, value in fields.items() if value is not None)
