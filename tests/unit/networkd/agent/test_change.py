"""Tests that an incremental nftables update equals loading the new table."""

from __future__ import annotations

import re

from hypothesis import given, settings

from networkd.contract import HostState
from networkd.plan.change import Part, diff_table, parse_table
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import Table
from networkd.plan.state import plan
from networkd.plan.step import Rules, transaction
from tests.support.network_states import states

HOST_CONFIG = HostConfig("rs-12345678", tunnel_address="192.0.2.1")
REFERENCE_PATTERN = re.compile(r"(?:jump|goto) (\w+)|@(\w+)(?![\w,])")  # `@th,64,8` is not a name.


class ModelTable:
    """A model table that enforces the kernel's rules.

    Nothing may be created twice, removed while referenced, or referenced before it exists.
    """

    def __init__(self, text: str) -> None:
        self.heads: dict[str, tuple[str, str]] = {}
        self.rules: dict[str, list[str]] = {}
        self.elements: dict[str, dict[str, str]] = {}
        for part in parse_table(text).values():
            self.heads[part.name] = (part.kind, part.head)
            self.rules[part.name] = list(part.rules)
            self.elements[part.name] = dict(part.elements)

    def named(self) -> set[str]:
        texts = [rule for rules in self.rules.values() for rule in rules]
        texts += [value for entries in self.elements.values() for value in entries.values()]
        return {match[0] or match[1] for text in texts for match in REFERENCE_PATTERN.findall(text)}

    def perform(self, command: str) -> None:
        verb, kind, _, _, name, *rest = command.split(" ", 5)
        more = rest[0] if rest else ""
        if kind == "rule":
            self.rules[name].append(more)
        elif kind == "element":
            pairs = (entry.partition(" : ") for entry in more[2:-2].split(", "))
            for key, _, value in pairs:
                if verb == "add":
                    assert key not in self.elements[name]
                    self.elements[name][key] = value
                else:
                    del self.elements[name][key]
        elif verb == "add":
            assert name not in self.heads
            self.heads[name] = (kind, more[2:-2])
            self.rules[name], self.elements[name] = [], {}
        elif verb == "flush":
            self.rules[name], self.elements[name] = [], {}
        else:
            assert name not in self.named()
            assert not self.rules.pop(name) + list(self.elements.pop(name))
            del self.heads[name]
        assert self.named() <= self.heads.keys()

    def parts(self) -> dict[str, Part]:
        return {
            name: Part(kind, name, head, tuple(self.rules[name]), self.elements[name])
            for name, (kind, head) in self.heads.items()
        }


def tables_of(state: HostState) -> dict[tuple[str, str, str], Table]:
    return {
        (space.name, table.family, table.name): table
        for space in plan(state, HOST_CONFIG).spaces.values()
        for table in space.tables
    }


@settings(max_examples=25, deadline=None)
@given(states(), states())
def test_incremental_change_transforms_any_table_into_any_other(
    before: HostState, after: HostState
) -> None:
    """The kernel must accept each command, and an unchanged table needs no commands."""
    old, new = tables_of(before), tables_of(after)
    for key in old.keys() & new.keys():
        commands = diff_table(old[key], new[key])
        assert commands is not None
        model = ModelTable(old[key].text)
        for command in commands.splitlines():
            model.perform(command)
        assert model.parts() == parse_table(new[key].text)
        assert diff_table(new[key], new[key]) == ""


def test_table_is_replaced_if_it_cannot_be_changed_in_place() -> None:
    """This covers a changed hook, unparsable text and an unknown previous table."""
    head = "chain one { type filter hook forward priority 0; policy accept;\ndrop\n}"
    before = Table("inet", "rs_x", head)
    for text in (head.replace("priority 0", "priority 1"), "counter packets", "chain one { drop"):
        after = Table("inet", "rs_x", text)
        assert diff_table(before, after) is None
        assert "delete table inet rs_x" in transaction(Rules("", (after,), known=(before,)))
    after = Table("inet", "rs_x", head.replace("drop", "accept"))
    assert "delete table" in transaction(Rules("", (after,)))
    changed = transaction(Rules("", (after,), known=(before,)))
    assert changed.splitlines() == [
        "flush chain inet rs_x one",
        "add rule inet rs_x one accept",
    ]
