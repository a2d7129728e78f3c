"""Rendering of a load balancer's HAProxy configuration. Pure.

The renderer does not rely on the API's validation. Free text passes through `word`, and all other
text is parsed or looked up in a table. A value that cannot be represented raises ValueError.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import TypeVar

from networkd.plan import names, values
from ringstack.services.load_balancer import contract, l7_normalization
from ringstack.services.load_balancer.l7_normalization import DECODED, RESOLVED

T = TypeVar("T")

CONFIG, SOCKET, SERVER_STATE = "haproxy.cfg", "run/socket", "servers"
# A proxied connection takes two of the project's 32,768 connection tracking entries.
CONNECTIONS_MAX = 16_000
TIMEOUT_MS_MAX = 2**31 - 1
STICK_TABLE = "size 50k peers reload"
TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")  # RFC 9110 section 5.6.2
STATUS_CODES = re.compile(r"[0-9]{3}([,-][0-9]{3})*")
LISTENER_MODES = {"TCP": "tcp", "HTTPS": "tcp", "HTTP": "http", "TERMINATED_HTTPS": "http"}
PROXY_OPTIONS = {"PROXY": "send-proxy", "PROXYV2": "send-proxy-v2"}
ALGORITHMS = {
    "ROUND_ROBIN": "roundrobin",
    "LEAST_CONNECTIONS": "leastconn",
    "SOURCE_IP": "source",
    "SOURCE_IP_PORT": "hash src,concat(:,sess.port)",
}
MATCHES = {
    "EQUAL_TO": "str",
    "STARTS_WITH": "beg",
    "ENDS_WITH": "end",
    "CONTAINS": "sub",
    "REGEX": "reg",
}
# A rule matches if any sample matches. `{key}` stands for the rule's key, and `{path}` for a
# reading of the path (see `l7_normalization`).
SAMPLES = {
    "HOST_NAME": (
        "req.hdr(host) -i",
        "req.hdr(host),regsub([.]+:,:) -i",
        "req.hdr(host),field(1,:),rtrim(.) -i",
    ),
    "PATH": ("{path}",),
    "FILE_TYPE": ("{path},rtrim(/),field(-1,.)",),
    "HEADER": ("req.hdr({key})", "req.fhdr({key})"),
    "COOKIE": ("req.cook({key})",),
}
PATH_TYPES = frozenset({"PATH", "FILE_TYPE"})
HEADERS = {
    "x-forwarded-for": "option forwardfor",
    "x-forwarded-port": "http-request set-header X-Forwarded-Port %[dst_port]",
    "x-forwarded-proto": "http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]",
}
TLS_VERSIONS = {
    "SSLv3": "SSLv3",
    "TLSv1": "TLSv1.0",
    "TLSv1.1": "TLSv1.1",
    "TLSv1.2": "TLSv1.2",
    "TLSv1.3": "TLSv1.3",
}


def word(text: str) -> str:
    """Encode text as one word of a configuration line, with hexadecimal escapes.

    The result has no quote, space, `#` or `$`, so it cannot end the word or name a variable.
    """
    if not text or not text.isprintable():
        raise ValueError(f"{text[:80]!r} is empty or has a control character")
    encoded = re.sub(rb"[^\w./:,=+-]", lambda match: b"\\x%02x" % match[0][0], text.encode())
    return encoded.decode()


def _log_format(text: str | None) -> str:
    """Encode literal text for a place in which HAProxy expands `%`."""
    return word((text or "").replace("%", "%%"))


def _argument(name: str | None) -> str:
    """Encode a header or cookie name as the argument of a sample, which is unquoted twice."""
    if not name or not TOKEN.fullmatch(name):
        raise ValueError(f"{name!r:.80} is not a valid header or cookie name")
    return word(name.replace("'", "\\'"))


def _choose(table: Mapping[str, T], name: str) -> T:
    if name not in table:
        raise ValueError(f"{name[:80]!r} is not supported: choose from {', '.join(table)}")
    return table[name]


def _endpoint(address: str, port: int) -> str:
    return f"ipv{ip_address(address).version}@{values.address(address)}:{port:d}"


def _duration(milliseconds: int) -> str:
    """Format a timeout. 0 means no timeout, and becomes the longest one."""
    return f"{min(milliseconds or TIMEOUT_MS_MAX, TIMEOUT_MS_MAX):d}ms"


def render(balancer: contract.Balancer, directory: str, threads: int = 1) -> dict[str, str]:
    """Return the configuration file and the certificate files for `directory`, by file name."""
    pools = {pool.id: pool for pool in balancer.pools}
    sections = [
        [
            "global",
            f"stats socket {directory}/{SOCKET} mode 600 level operator expose-fd listeners",
            f"server-state-file {directory}/{SERVER_STATE}",
            f"maxconn {CONNECTIONS_MAX}",
            "no strict-limits",
            f"nbthread {threads:d}",
            "localpeer local",
        ],
        ["defaults", "retries 3", "option redispatch 1", "load-server-state-from-file global"],
        # During a reload, the old process sends its stick tables to the new one.
        ["peers reload", "peer local abns@peers"],
    ]
    files: dict[str, str] = {}
    for listener in balancer.listeners:
        name = values.identifier(listener.id)
        bind = f"bind {_endpoint(balancer.vip_address, listener.protocol_port)}"
        # Replies must leave through the VIP port, even if the client is in a member subnet.
        bind += f" interface {names.namespace_veth(balancer.vip_port_id)}"
        if listener.protocol == "TERMINATED_HTTPS":
            pems = {f"{name}-{at}.pem": pem for at, pem in enumerate(listener.certificates)}
            files |= pems | {f"{name}.list": "".join(f"{directory}/{pem}\n" for pem in pems)}
            bind += f" ssl crt-list {directory}/{name}.list {' '.join(_tls_options(listener))}"
        linked = {listener.default_pool_id, *(item.redirect_pool_id for item in listener.policies)}
        used = [pool for pool_id, pool in pools.items() if pool_id in linked]
        backends = {pool.id: f"{values.identifier(pool.id)}:{name}" for pool in used}
        sections.append([f"frontend {name}", bind, *_frontend(listener, backends)])
        sections += ([f"backend {backends[pool.id]}", *_backend(listener, pool)] for pool in used)
    return files | {CONFIG: "".join("\n  ".join(lines) + "\n" for lines in sections)}


def _tls_options(listener: contract.Listener) -> Iterator[str]:
    requested = listener.tls_versions or ("TLSv1.2", "TLSv1.3")
    versions = sorted(_choose(TLS_VERSIONS, version) for version in requested)
    ciphers = listener.tls_ciphers.split(":") if listener.tls_ciphers else []
    suites = [name for name in ciphers if name.startswith("TLS_")]
    older = [name for name in ciphers if name not in suites]
    if suites and not older and versions[-1] == "TLSv1.3":
        versions = ["TLSv1.3"]
    if versions[0] < "TLSv1.2":  # OpenSSL 3 allows these versions only at security level 0.
        older = [*(older or ["HIGH:!aNULL"]), "@SECLEVEL=0"]
    yield f"ssl-min-ver {versions[0]} ssl-max-ver {versions[-1]}"
    for option, items, separator in (
        ("ciphers", older, ":"),
        ("ciphersuites", suites, ":"),
        ("alpn", listener.alpn_protocols, ","),
    ):
        if items:
            yield f"{option} {word(separator.join(items))}"


def _frontend(listener: contract.Listener, backends: Mapping[str, str]) -> Iterator[str]:
    mode, limit = _choose(LISTENER_MODES, listener.protocol), listener.connection_limit
    yield f"mode {mode}"
    yield f"maxconn {limit if 0 < limit < CONNECTIONS_MAX else CONNECTIONS_MAX:d}"
    yield f"timeout client {_duration(listener.timeout_client_data)}"
    yield "option contstats"
    if limit == 0:  # HAProxy treats `maxconn 0` as no limit.
        yield "tcp-request connection reject"
    if listener.allowed_cidrs:
        yield from (f"acl allowed src {values.cidr(cidr)}" for cidr in listener.allowed_cidrs)
        yield "tcp-request connection reject unless allowed"
    yield "tcp-request session set-var(sess.port) src_port"  # For SOURCE_IP_PORT.
    if listener.timeout_tcp_inspect:
        yield f"tcp-request inspect-delay {_duration(listener.timeout_tcp_inspect)}"
    if mode == "http":
        yield from _http_options(listener)
        yield from _policies([policy for policy in listener.policies if policy.rules], backends)
    elif listener.policies:
        raise ValueError(f"a {listener.protocol} listener cannot have L7 policies")
    if listener.default_pool_id and listener.default_pool_id in backends:
        yield f"default_backend {backends[listener.default_pool_id]}"


def _http_options(listener: contract.Listener) -> Iterator[str]:
    # After a reload, closing an idle connection could race with the client's next request.
    yield "option idle-close-on-response"
    for header, is_enabled in sorted(listener.insert_headers.items()):
        if is_enabled.lower() == "true":
            yield _choose(HEADERS, header.lower())
    if listener.hsts_max_age is not None:
        value = f"max-age={listener.hsts_max_age:d}"
        value += "; includeSubDomains" * listener.hsts_include_subdomains
        value += "; preload" * listener.hsts_preload
        yield f"http-after-response set-header Strict-Transport-Security {word(value)}"


def _policies(policies: list[contract.Policy], backends: Mapping[str, str]) -> Iterator[str]:
    """Yield the rules that apply the first matching policy.

    HAProxy runs all `http-request` rules before any `use_backend` rule, so a variable records the
    first match.
    """
    types = {rule.type for policy in policies for rule in policy.rules}
    if "HOST_NAME" in types:
        yield from l7_normalization.host_checks(word)
    if types & PATH_TYPES:
        yield from l7_normalization.path_variables(word)
    for number, policy in enumerate(policies):
        # A member may not resolve `/admin/../x`, so either reading of a path can reject it.
        rejects_path = policy.action == "REJECT" and PATH_TYPES & {r.type for r in policy.rules}
        for reading in (RESOLVED, DECODED) if rejects_path else (RESOLVED,):
            condition = "!{ var(txn.policy) -m found }"
            for at, rule in enumerate(policy.rules):
                name = f"rule{number}.{at}.{reading}"
                yield from (f"acl {name} {match}" for match in _matches(rule, reading))
                condition += f" {'!' * rule.invert}{name}"
            yield f"http-request set-var(txn.policy) int({number}) if {condition}"
    routes = []
    for number, policy in enumerate(policies):
        condition = f"if {{ var(txn.policy) -m int {number} }}"
        redirect = f"http-request redirect code {policy.redirect_http_code or 302:d}"
        match policy.action:
            case "REJECT":
                yield f"http-request deny {condition}"
            case "REDIRECT_TO_URL":
                yield f"{redirect} location {_log_format(policy.redirect_url)} {condition}"
            case "REDIRECT_PREFIX":
                yield f"{redirect} prefix {_log_format(policy.redirect_prefix)} {condition}"
            case "REDIRECT_TO_POOL" if backend := backends.get(policy.redirect_pool_id or ""):
                routes.append(f"use_backend {backend} {condition}")
            case "REDIRECT_TO_POOL":  # The pool is disabled.
                yield f"http-request deny deny_status 503 {condition}"
            case _:
                raise ValueError(f"{policy.action[:80]!r} is not a supported L7 action")
    if types & PATH_TYPES:
        yield from l7_normalization.ambiguous_path_checks(word)
    yield from routes


def _matches(rule: contract.Rule, reading: str) -> Iterator[str]:
    method, value = _choose(MATCHES, rule.compare_type), rule.value
    if rule.type == "FILE_TYPE" and method == "str":
        value = value.removeprefix(".") or value
    if rule.type == "HOST_NAME" and method in {"str", "end"}:
        value = value.removesuffix(".") or value
    path = ""
    if rule.type in PATH_TYPES:
        path, value = l7_normalization.path_match(value, reading, is_regex=method == "reg")
    for sample in _choose(SAMPLES, rule.type):
        fetch = sample.format(path=path, key=_argument(rule.key) if "{key}" in sample else "")
        yield f"{fetch} -m {method} -- {word(value)}"  # After `--`, a pattern is never a flag.


def _backend(listener: contract.Listener, pool: contract.Pool) -> Iterator[str]:
    mode = "http" if pool.protocol == "HTTP" else LISTENER_MODES[listener.protocol]
    yield f"mode {mode}"
    yield f"balance {_choose(ALGORITHMS, pool.lb_algorithm)}"
    yield "hash-type consistent"
    yield "option allbackups"
    yield f"timeout connect {_duration(listener.timeout_member_connect)}"
    yield f"timeout server {_duration(listener.timeout_member_data)}"
    persistence = pool.session_persistence
    kind = persistence.type if persistence else ""
    if kind == "SOURCE_IP":
        yield from (f"stick-table type ipv6 {STICK_TABLE}", "stick on src")
    elif kind == "HTTP_COOKIE":
        yield "cookie SRV insert indirect nocache"
    elif persistence and kind == "APP_COOKIE":
        yield f"stick-table type binary len 20 {STICK_TABLE}"
        if mode == "http":  # Octavia also accepts this type for pools that see no cookies.
            yield f"stick store-response res.cook({_argument(persistence.cookie_name)}),sha1"
            yield f"stick match req.cook({_argument(persistence.cookie_name)}),sha1"
    elif kind:
        raise ValueError(f"{kind[:80]!r} is not a supported type of session persistence")
    if pool.monitor:
        yield from _checks(pool.monitor)
    # Consistent hashing uses these numbers, so they must not depend on the other members.
    numbers = names.assign_numbers(member.id for member in pool.members)
    for member in pool.members:
        options = " ".join(_server_options(pool, member))
        yield f"server {values.identifier(member.id)} {options} id {numbers[member.id]}"


def _checks(monitor: contract.Monitor) -> Iterator[str]:
    yield f"timeout check {_duration(monitor.timeout * 1000)}"
    if monitor.type in {"HTTP", "HTTPS"}:
        codes = (monitor.expected_codes or "200").replace(" ", "")
        if not STATUS_CODES.fullmatch(codes):
            raise ValueError(f"{codes[:80]!r} is not a list or a range of status codes")
        request = f"meth {word(monitor.http_method or 'GET')} uri {word(monitor.url_path or '/')}"
        request += f" ver HTTP/{monitor.http_version or 1.0:.1f}"
        if monitor.domain_name:
            request += f" hdr Host {_log_format(monitor.domain_name)}"
        elif (monitor.http_version or 1.0) > 1.0:
            request += " hdr Host localhost"
        yield from ("option httpchk", f"http-check send {request}")
        yield f"http-check expect status {codes}"
    elif monitor.type == "TLS-HELLO":
        yield "option ssl-hello-chk"
    elif monitor.type != "TCP":
        raise ValueError(f"{monitor.type[:80]!r} is not a supported type of health monitor")


def _server_options(pool: contract.Pool, member: contract.Member) -> Iterator[str]:
    yield f"{_endpoint(member.address, member.protocol_port)} weight {member.weight:d}"
    if member.backup:
        yield "backup"
    if pool.protocol in PROXY_OPTIONS:
        yield PROXY_OPTIONS[pool.protocol]
    if pool.session_persistence and pool.session_persistence.type == "HTTP_COOKIE":
        yield f"cookie {values.identifier(member.id)}"
    if monitor := pool.monitor:
        yield f"check inter {_duration(max(monitor.delay, 1) * 1000)}"
        yield f"rise {monitor.max_retries:d} fall {monitor.max_retries_down:d}"
        if member.monitor_address:
            yield f"addr {values.address(member.monitor_address)}"
        if member.monitor_address or member.monitor_port:
            yield f"port {member.monitor_port or member.protocol_port:d}"
        if monitor.type == "HTTPS":  # As in Octavia, the member's certificate is not verified.
            yield "check-ssl verify none"
            if monitor.domain_name:
                yield f"check-sni {word(monitor.domain_name)}"
