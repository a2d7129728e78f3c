#!/usr/bin/env bash
# Create the virtual environment and install Ringstack's pinned dependencies. Idempotent.
#   setup.sh PYTHON VENV REQUIREMENTS
set -euo pipefail
cd "$(dirname "$0")"
python="$1"
venv="$2"
requirements="$3"

"$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' || {
    echo "Ringstack needs Python 3.11 or newer; $python is $("$python" --version 2>&1)" >&2
    exit 1
}

if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
    echo "installing python3-venv"
    run=""
    [ "$(id -u)" = 0 ] || run="sudo"
    log="$(mktemp)"
    export DEBIAN_FRONTEND=noninteractive
    { $run apt-get update -qq && $run apt-get install -y -qq python3-venv; } >"$log" 2>&1 || {
        cat "$log" >&2
        exit 1
    }
    rm -f "$log"
fi
[ -x "$venv/bin/python" ] || "$python" -m venv "$venv"
echo "installing pinned Python packages ($requirements)"
pip=("$venv/bin/pip" --disable-pip-version-check -q)
# All versions are pinned, so pip skips dependency resolution and installs two halves in parallel.
half="$(mktemp)"
trap 'wait; rm -f "$half"' EXIT
awk 'NR % 2' "$requirements" >"$half"
"${pip[@]}" install --no-deps --no-compile -r "$half" &
first=$!
"${pip[@]}" install --no-deps --no-compile -r <(awk 'NR % 2 == 0' "$requirements")
wait "$first"
"${pip[@]}" check
"$venv/bin/python" -m compileall -qq -j 0 "$venv/lib" || true # some packages target other Pythons
"${pip[@]}" install --no-deps --no-build-isolation -e .
