"""Add a health check and Docker's manifest to an OCI layout: finish_layout.py LAYOUT TAG.

The OCI specification has no health check, so umoci cannot set one. With Docker's manifest, every
version of `docker load` accepts the archive.
"""

import hashlib
import json
import sys
from pathlib import Path
from typing import Any

SECOND_NS = 10**9
layout, tag = Path(sys.argv[1]), sys.argv[2]


def _path(descriptor: Any) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def _replace(descriptor: Any, document: Any) -> None:
    data = json.dumps(document).encode()
    (layout / _path(descriptor)).unlink()
    descriptor.update(digest=f"sha256:{hashlib.sha256(data).hexdigest()}", size=len(data))
    (layout / _path(descriptor)).write_bytes(data)


index = json.loads((layout / "index.json").read_bytes())
[entry] = index["manifests"]
manifest = json.loads((layout / _path(entry)).read_bytes())
image = json.loads((layout / _path(manifest["config"])).read_bytes())
image["config"]["Healthcheck"] = {
    "Test": ["CMD", "ringstack", "health"],
    "Interval": 10 * SECOND_NS,
    "StartPeriod": 60 * SECOND_NS,
}
_replace(manifest["config"], image)
_replace(entry, manifest)
names = [f"localhost/ringstack:{name}" for name in ("latest", tag)]
entry["annotations"]["io.containerd.image.name"] = names[0]
(layout / "index.json").write_text(json.dumps(index))
layers = [_path(layer) for layer in manifest["layers"]]
docker = {"Config": _path(manifest["config"]), "RepoTags": names, "Layers": layers}
(layout / "manifest.json").write_text(json.dumps([docker]))
