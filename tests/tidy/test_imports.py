"""Checks that imports resolve, are declared and form no cycle."""

from __future__ import annotations

import graphlib
import importlib.util
import re
import sys
import tomllib
from pathlib import Path

from ringstack.apid.services import SERVICES
from tests.tidy.source import PACKAGES, ROOT, modules


def test_project_packages_resolve_to_this_tree() -> None:
    """Third-party packages also use names such as `ring` and `proxy`."""
    for package in PACKAGES:
        spec = importlib.util.find_spec(package)
        assert spec is not None
        assert spec.origin is not None
        assert Path(spec.origin).is_relative_to(ROOT), f"{package} comes from {spec.origin}"


def test_every_source_directory_is_a_package() -> None:
    """A wheel omits a directory without `__init__.py`, although a clone can import it."""
    directories = {(ROOT / module.path).parent for module in modules()}
    assert [path for path in directories if not (path / "__init__.py").exists()] == []


def test_every_service_is_covered_by_the_static_checks() -> None:
    """The checks of mypy, the import linter and this directory skip an unlisted package."""
    typed = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["mypy"]["packages"]
    packages = {entry.package.partition(".")[0] for entry in SERVICES}
    assert packages <= set(PACKAGES) & set(typed), "add the package to the lists in pyproject.toml"


def test_every_service_names_its_public_modules() -> None:
    tools = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]
    (contract,) = (c for c in tools["importlinter"]["contracts"] if c["type"] == "public_modules")
    listed = ("ringstack.apid", *(entry.partition(":")[0] for entry in contract["services"]))
    assert [entry.name for entry in SERVICES if not entry.package.startswith(listed)] == []
    assert re.findall(r" (?:db|tables)\b", " ".join(contract["services"])) == []


def test_no_write_names_a_table_of_a_read_model() -> None:
    for module in modules():
        for imported in re.findall(r"read_model import (\([^)]*|.*)", module.text):
            names = "|".join(re.findall(r"(\w+)(?:,|$)", imported))
            write = r"\.(?:insert|upsert|update|delete)\w*\("
            pattern = rf"(?:rows|sa){write}\s*(?:[\w.]+,\s*)?(?:{names})[,)]|\b(?:{names}){write}\)"
            assert re.findall(pattern, module.text) == [], module.path


def test_every_internal_import_resolves_to_a_file() -> None:
    for module in modules():
        for name in module.imports():
            if name.partition(".")[0] not in PACKAGES:
                continue
            path = ROOT.joinpath(*name.split("."))
            parent = path.parent
            exists = (
                path.is_dir()
                or path.with_suffix(".py").exists()
                or parent.with_suffix(".py").exists()
                or (parent / "__init__.py").exists()
            )
            assert exists, f"{module.path} imports {name}"


def test_every_third_party_import_is_declared() -> None:
    """Each imported library is in requirements/runtime.txt or the standard library."""
    listed = (ROOT / "requirements/runtime.txt").read_text().lower().replace("-", "_")
    distributions = {
        "pyeclib": "pyeclib",
        "re2": "google_re2",
        "yaml": "pyyaml",
        "ec_iface": "pyeclib",
        "argon2": "argon2_cffi",
        "jwt": "pyjwt",
        "markdown_it": "markdown_it_py",
    }
    distributions |= {"oslo_policy": "oslo.policy", "oslo_config": "oslo.config"}
    for module in modules(*(package for package in PACKAGES if package != "bench")):
        for name in module.imports():
            top = name.partition(".")[0]
            if top in PACKAGES or top in sys.stdlib_module_names or top == "__future__":
                continue
            distribution = distributions.get(top, top).lower()
            assert f"\n{distribution}==" in "\n" + listed, f"{module.path} imports {top}"


def test_no_modules_import_each_other() -> None:
    """Imports inside functions and under `TYPE_CHECKING` also count."""
    imports: dict[str, set[str]] = {}
    for module in modules():
        names = set(module.imports())
        # An imported name is either a module or a member of one.
        names |= {name.rpartition(".")[0] for name in names}
        imports[module.path.removesuffix(".py").replace("/", ".")] = names
    # `prepare` raises CycleError, which lists the modules of the cycle.
    graphlib.TopologicalSorter(imports).prepare()
