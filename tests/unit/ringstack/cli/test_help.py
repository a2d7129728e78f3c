"""Tests for the command groups, examples and option aliases in `ringstack --help`."""

from __future__ import annotations

import click
import pytest
from click.testing import CliRunner

from ringstack.cli.examples import EXAMPLE_ARGUMENTS
from ringstack.cli.main import COMMANDS, SECTIONS, main


def load_command(path: str) -> click.Command:
    """Return the command at `path`, such as `ring add`."""
    command: click.Command | None = main
    for name in path.split():
        assert isinstance(command, click.Group)
        command = command.get_command(click.Context(command), name)
    assert command is not None
    return command


def test_every_command_is_in_exactly_one_section() -> None:
    assert sorted(name for names in SECTIONS.values() for name in names) == sorted(COMMANDS)
    page = CliRunner().invoke(main, ["--help"]).stdout
    assert all(f"\n{title}:\n" in page for title in SECTIONS)


def test_every_command_has_an_example() -> None:
    paths = list(COMMANDS)
    for name in paths:  # The list grows, so nested groups are visited too.
        if isinstance(group := load_command(name), click.Group):
            paths.extend(f"{name} {subcommand}" for subcommand in group.commands)
    assert set(paths) == set(EXAMPLE_ARGUMENTS)
    for path in paths:
        command = load_command(path)
        assert f"Example:\n    ringstack {path}" in command.get_help(click.Context(command))


@pytest.mark.parametrize(
    ("path", "names"),
    [
        ("check cloud", ["--repair", "--mend"]),
        ("password", ["--prompt", "--ask"]),
        ("sim", ["--no-faults", "--calm"]),
        ("sim", ["--scenario", "--story"]),
        ("sim", ["--control-plane", "--plane"]),
    ],
)
def test_old_option_names_remain_as_aliases(path: str, names: list[str]) -> None:
    assert names in [parameter.opts for parameter in load_command(path).params]
