#!/usr/bin/env bash
# Install Ringstack from the action's own checkout, start a test cloud, and export its credentials.
# The runner ends the cloud with the job.
set -euo pipefail
source="$GITHUB_ACTION_PATH/../.."
home="$RUNNER_TEMP/ringstack"

"$INPUT_PYTHON" -m venv "$home"
"$home/bin/pip" install --quiet --no-compile --no-deps -r "$source/requirements/runtime.txt" "$source"
# Only the command joins the PATH, so that the job keeps its own Python.
mkdir -p "$home/command"
ln -sf ../bin/ringstack "$home/command"
echo "$home/command" >>"$GITHUB_PATH"

description="$("$home/bin/ringstack" test start --detach --region "$INPUT_REGION")"
"$home/bin/python" -I -c '
import json, os, sys
variables = json.load(sys.stdin)["env"]
for name in ("OS_PASSWORD", "AWS_SECRET_ACCESS_KEY"):
    print("::add-mask::" + variables[name].replace("%", "%25"))
with open(os.environ["GITHUB_ENV"], "a") as file:
    file.writelines(f"{name}={value}\n" for name, value in variables.items())
' <<<"$description"
