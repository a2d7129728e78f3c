"""Conventions for the code in `tests/`: imports, names and independence of machine speed."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.tidy.source import Module, modules
from tests.tidy.wording import VAGUE_NAMES, bound_name

DIALECT = re.compile(r"(\w*_)?(site|either|made)|\w*Site")
VAGUE_METHODS = VAGUE_NAMES | {"make", "do", "want", "outside", "leg", "holds", "thing", "spoil"}
CPU_CLOCK = re.compile(r"(time\.)?(process_time|thread_time|perf_counter)(_ns)?\(\)")
WALL_CLOCK = re.compile(r"(time\.|load_clock\.)?(monotonic|time|now_s)(_ns)?\(\)")
LOOP_CLOCK = re.compile(r".*loop(\(\))?\.time\(\)")
# The event loops of the modules that use these names run in virtual time.
VIRTUAL_TIME = re.compile(r"virtual_time|SimLoop|on_cloud|on_faulty_store|GuestHarness")


def is_test_module(module: Module) -> bool:
    return "/test_" in module.path


def time_measurements(module: Module) -> Iterator[int]:
    """Yield the lines outside long tests that read a CPU clock or compute an elapsed time."""
    if re.search(r"(?m)^pytestmark = (\[[^]]*)?pytest\.mark\.long", module.text):
        return
    clocks = [WALL_CLOCK] if VIRTUAL_TIME.search(module.text) else [WALL_CLOCK, LOOP_CLOCK]
    for statement in module.tree.body:
        if "pytest.mark.long" in map(ast.unparse, getattr(statement, "decorator_list", [])):
            continue
        for node in ast.walk(statement):
            match node:
                case ast.Call(args=[], keywords=[]) if CPU_CLOCK.fullmatch(ast.unparse(node)):
                    yield node.lineno
                case ast.BinOp(left, ast.Sub(), right) if not isinstance(right, ast.Constant):
                    if any(clock.fullmatch(ast.unparse(left)) for clock in clocks):
                        yield node.lineno


def test_no_module_imports_a_test_module() -> None:
    imports = [
        f"{module.path}: {name}"
        for module in modules("tests")
        for name in module.imports()
        if re.search(r"(^|\.)test_", name)
    ]
    assert imports == [], "Move the shared code to a module that is named for its subject."


def test_no_name_is_site_either_or_made() -> None:
    names = {
        f"{module.path}: {name}"
        for module in modules("tests")
        for name in set(map(bound_name, module.nodes)) - {"connection_made"}
        if DIALECT.fullmatch(name) and not name.startswith("test_")
    }
    assert names == set(), "Use `harness`, or the name of the value."


def test_shared_harnesses_have_no_vague_method_names() -> None:
    names = [
        f"{module.path}: {name}"
        for module in modules("tests")
        if not is_test_module(module)
        for definition in module.tree.body
        if isinstance(definition, ast.ClassDef)
        for name in map(bound_name, definition.body)
        if name.strip("_") in VAGUE_METHODS
    ]
    assert names == [], "See the writing rules in CONTRIBUTING.md."


def test_only_long_tests_measure_time() -> None:
    lines = [
        f"{module.path}:{line}"
        for module in filter(is_test_module, modules("tests"))
        for line in time_measurements(module)
    ]
    assert lines == [], "See 'Independence of machine load' in docs/internals/testing.md."


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("started = time.process_time()", [1]),
        ("assert load_clock.now_s() - started < 1", [1]),
        ("elapsed = loop.time() - started", [1]),
        ("loop = SimLoop()\nelapsed = loop.time() - started", []),
        ("assert load_clock.now_s() < deadline", []),
        ("@pytest.mark.long\ndef test(): time.process_time()", []),
    ],
)
def test_time_measurements_are_recognized(text: str, lines: list[int]) -> None:
    assert list(time_measurements(Module("", text))) == lines
