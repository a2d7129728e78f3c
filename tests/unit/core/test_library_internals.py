"""The private parts of libraries that Ringstack uses still exist, and the libraries have bounds.

An assignment to a renamed attribute raises no error, so other tests could miss such a change.
"""

from __future__ import annotations

import inspect
import pkgutil
import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

# The distribution, a class or function, and the private names that its source must use.
USES = [
    ("aiohttp", "aiohttp.web_protocol:RequestHandler", "_messages"),
    ("aiohttp", "aiohttp.connector:TCPConnector", "_factory _loop"),
    ("aiohttp", "aiohttp.base_protocol:BaseProtocol", "_reading_paused _pause_transport_reading"),
    ("aiohttp", "aiohttp.client_proto:ResponseHandler", "_payload _drop_timeout"),
    ("cronsim", "cronsim:CronSim", "minutes hours days months weekdays day_and"),
    ("oslo.policy", "oslo_policy._checks:get_extensions", "extension_checks"),
    ("oslo.policy", "oslo_policy._parser:_parse_check", "get_extensions"),
    ("oslo.policy", "oslo_policy._checks:OrCheck", "_check"),
    ("SQLAlchemy", "sqlalchemy.sql.compiler:SQLCompiler", "_result_columns"),
    ("SQLAlchemy", "sqlalchemy.sql.cache_key:HasCacheKey", "_generate_cache_key"),
]


@pytest.mark.parametrize(("owner", "names"), [use[1:] for use in USES])
def test_library_still_uses_the_private_names(owner: str, names: str) -> None:
    source = inspect.getsource(pkgutil.resolve_name(owner))
    assert set(names.split()) - set(re.findall(r"\w+", source)) == set()


def test_each_library_has_an_upper_bound() -> None:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    bounded = {
        requirement.name
        for requirement in map(Requirement, project["dependencies"])
        if any(clause.operator == "<" for clause in requirement.specifier)
    }
    assert {use[0] for use in USES} <= bounded
