"""The rows of the access matrix, collected from this directory and from the service packages.

A service may keep its part in `access.yaml` in its own package, with three optional keys:

- `rows`: the operations of each API, by URL prefix without the slash, as in `tests/access/*.yaml`.
- `resources`: the arguments of a `ResourceSpec` for each new `<kind>` placeholder.
- `allowed`: further entries for `tests/access/allowed.yaml`, for the package's own `rows` only.
"""

from __future__ import annotations

from importlib import resources
from pathlib import Path
from typing import Any

import yaml

from ringstack.apid.services import SERVICES
from tests.access import victim_resources
from tests.access.victim_resources import ResourceSpec

ROWS: dict[str, Any] = {
    path.stem: yaml.safe_load(path.read_text())
    for path in sorted(Path(__file__).parent.glob("*.yaml"))
}
ALLOWED: dict[str, str] = ROWS.pop("allowed")
READER_ROWS: list[str] = ROWS.pop("reader")
RESOURCE_SPECS = dict(victim_resources.RESOURCE_SPECS)

for entry in SERVICES:
    if (file := resources.files(entry.package) / "access.yaml").is_file():
        part = yaml.safe_load(file.read_text())
        specs = {kind: ResourceSpec(**spec) for kind, spec in part.get("resources", {}).items()}
        rows, allowed = part.get("rows", {}), part.get("allowed", {})
        for merged, added in ((ROWS, rows), (ALLOWED, allowed), (RESOURCE_SPECS, specs)):
            duplicates = sorted(merged.keys() & added.keys())
            assert not duplicates, f"{file} redefines {duplicates}"
            merged.update(added)
        foreign = [key for key in allowed if key.split()[0] not in rows]
        assert not foreign, f"{file} allows callers for another service's routes: {foreign}"
