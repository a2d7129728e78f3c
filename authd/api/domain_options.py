"""Keystone API for `/v3/domains/{domain_id}/config` and its defaults.

It also serves the password rules, which all users may read.
"""

from __future__ import annotations

from typing import TypedDict

from authd.api.resource import Resource
from authd.identity import domain_options
from authd.resource import domains
from core.api.call import ApiRequest, ApiResponse
from core.api.route import Route
from core.api.validation import closed
from core.json_types import JsonObject
from core.sql.database import Connection

COMPLIANCE = ("password_regex", "password_regex_description")


@closed
class _Body(TypedDict):
    config: JsonObject


class DomainOptions(Resource):
    """Operations on the configuration of domains."""

    def routes(self) -> list[Route]:
        path, default = "/v3/domains/{domain_id}/config", "/v3/domains/config"
        rule = "identity:{}_domain_config".format
        route_list = [Route("PUT", path, rule("create"), self.replace, 201, _Body)]
        for suffix in ("", "/{group}", "/{group}/{option}"):
            route_list += [
                Route("GET", path + suffix, rule("get"), self.show),
                Route("PATCH", path + suffix, rule("update"), self.update, 200, _Body),
                Route("DELETE", path + suffix, rule("delete"), self.delete, 204),
                Route("GET", f"{default}{suffix}/default", rule("get") + "_default", self.default),
            ]
        for suffix in ("/security_compliance", "/security_compliance/{option}"):
            route_list.append(
                Route("GET", path + suffix, rule("get_security_compliance"), self.compliance)
            )
        return route_list

    async def _domain_id(self, db: Connection, call: ApiRequest) -> str:
        call.allow()
        return (await domains.get(db, call.variables["domain_id"]))["id"]

    async def replace(self, call: ApiRequest) -> ApiResponse:
        """Replace all options of a domain."""
        async with self._database.write() as db:
            domain_id = await self._domain_id(db, call)
            config = call.body_as(_Body)["config"]
            domain_options.check(config)
            before = await domain_options.get_options(db, domain_id)
            await domain_options.remove(db, domain_id)
            await domain_options.store(db, self._service.vault, domain_id, config)
            stored = await domain_options.get_options(db, domain_id)
        return ApiResponse({"config": stored}, 200 if before else 201)

    async def show(self, call: ApiRequest) -> JsonObject:
        """Show all options of a domain, one group of options, or a single option."""
        async with self._database.read() as db:
            config = await domain_options.get_options(db, await self._domain_id(db, call))
        section, option = call.variables.get("group"), call.variables.get("option")
        return {"config": domain_options.select_options(config, section, option)}

    async def update(self, call: ApiRequest) -> JsonObject:
        """Update a domain's options, limited to the group or option in the path."""
        section, option = call.variables.get("group"), call.variables.get("option")
        async with self._database.write() as db:
            domain_id = await self._domain_id(db, call)
            config = call.body_as(_Body)["config"]
            if section is not None:
                domain_options.check_name(section, option)
                config = expand_config(config, section, option)
                domain_options.select_options(
                    await domain_options.get_options(db, domain_id), section, option
                )
            domain_options.check(config)
            await domain_options.store(db, self._service.vault, domain_id, config)
            stored = await domain_options.get_options(db, domain_id)
        return {"config": stored}

    async def delete(self, call: ApiRequest) -> None:
        """Delete all options of a domain, one group of options, or a single option."""
        section, option = call.variables.get("group"), call.variables.get("option")
        async with self._database.write() as db:
            domain_id = await self._domain_id(db, call)
            if section is not None:
                domain_options.select_options(
                    await domain_options.get_options(db, domain_id), section, option
                )
            await domain_options.remove(db, domain_id, section, option)

    async def default(self, call: ApiRequest) -> JsonObject:
        """Show all defaults, those of one group, or a single default."""
        call.allow()
        section, option = call.variables.get("group"), call.variables.get("option")
        return {"config": domain_options.select_options(domain_options.DEFAULTS, section, option)}

    async def compliance(self, call: ApiRequest) -> JsonObject:
        """Show the password requirements, which apply to all domains."""
        option = call.variables.get("option")
        async with self._database.read() as db:
            domain_id = await self._domain_id(db, call)
        if domain_id != domains.DEFAULT:
            raise domain_options.invalid_config(
                "reading security compliance information for any domain other than the "
                "default domain is not allowed or supported"
            )
        rule = zip(COMPLIANCE, self._service.settings.password_rule, strict=True)
        requirements = {name: value or None for name, value in rule}
        if option is None:
            return {"config": {"security_compliance": requirements}}
        if option not in requirements:
            raise domain_options.invalid_config(f"{option} is not one of {', '.join(COMPLIANCE)}")
        return {"config": {option: requirements[option]}}


def expand_config(body: JsonObject, section: str, option: str | None) -> JsonObject:
    """Expand a request body for one group or option into a full configuration.

    Raises:
        Fault: The body does not match the group or option in the path (403).
    """
    if option is None:
        if set(body) != {section}:
            raise domain_options.invalid_config(
                f"the request must contain exactly the group {section}"
            )
        return body
    if set(body) == {section} and isinstance(body[section], dict):
        body = body[section]
    if set(body) != {option}:
        raise domain_options.invalid_config(f"the request must contain exactly the option {option}")
    return {section: body}
