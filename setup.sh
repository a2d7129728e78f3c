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

source tools/progress.sh
pip=("$venv/bin/pip" --disable-pip-version-check)

create_environment() {
    "$python" -c 'import ensurepip, venv' 2>/dev/null || install_debian python3-venv
    [ -x "$venv/bin/pip" ] || "$python" -m venv "$venv"
}

# All versions are pinned, so pip skips dependency resolution and installs two halves in parallel.
install_dependencies() {
    half="$(mktemp)"
    trap 'wait; rm -f "$half"' EXIT
    awk 'NR % 2' "$requirements" >"$half"
    "${pip[@]}" install --no-deps --no-compile -r "$half" &
    first=$!
    "${pip[@]}" install --no-deps --no-compile -r <(awk 'NR % 2 == 0' "$requirements")
    wait "$first"
    "${pip[@]}" check
}

compile_bytecode() {
    "$venv/bin/python" -m compileall -j 0 "$venv/lib" || true # Some packages target other Pythons.
}

STEPS=4
step "Creating the virtual environment $venv" create_environment
step "Installing $(grep -c == "$requirements") Python packages ($requirements)" install_dependencies
step "Compiling bytecode" compile_bytecode
step "Installing Ringstack" "${pip[@]}" install --no-deps --no-build-isolation -e .
