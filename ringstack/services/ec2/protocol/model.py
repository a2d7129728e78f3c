"""The operations and shapes of EC2, read from botocore's service model.

botocore itself is not imported. The model is loaded at the first request, without its
documentation, so a cloud that does not use EC2 spends no memory on it.
"""

from __future__ import annotations

import gzip
import importlib.util
from collections.abc import Collection
from pathlib import Path

import msgspec

from ringstack.services.ec2.protocol.shapes import VERSION, Model, Shape


def load_model(actions: Collection[str]) -> Model:
    """Return the model, with all operations but only the shapes that `actions` use."""
    spec = importlib.util.find_spec("botocore")
    assert spec is not None
    assert spec.origin is not None
    path = Path(spec.origin).parent / "data" / "ec2" / VERSION / "service-2.json"
    # Debian's package does not compress the file.
    compressed = path.with_suffix(".json.gz")
    text = gzip.decompress(compressed.read_bytes()) if compressed.exists() else path.read_bytes()
    model = msgspec.json.decode(text, type=Model)
    operations = [model.operations[action] for action in actions]
    pending = [member for each in operations for member in (each.input, each.output) if member]
    used: dict[str, Shape] = {}
    while pending:
        if (name := pending.pop().shape) not in used:
            shape = used[name] = model.shapes[name]
            pending += [shape.member] if shape.member else shape.members.values()
    return Model(model.operations, used)
