#!/usr/bin/env bash
# Build the wheels of Ringstack and of its pytest plugin: build_wheels.sh PYTHON [DIRECTORY]
# The build uses a copy of the source, because setuptools keeps deleted modules in its build tree.
set -euo pipefail
cd "$(dirname "$0")/.."
output="${2:-build/wheels}"
copy="$(mktemp -d)"
trap 'rm -rf "$copy"' EXIT
dirname -- */__init__.py |
    tar -c --exclude=__pycache__ -T - deploy/pytest-ringstack docs pyproject.toml README.md LICENSE |
    tar -x -C "$copy"
"$1" -m venv "$copy/.venv"
"$copy/.venv/bin/pip" --disable-pip-version-check wheel --quiet --no-deps --wheel-dir "$output" \
    "$copy" "$copy/deploy/pytest-ringstack"
ls "$output"/*.whl
