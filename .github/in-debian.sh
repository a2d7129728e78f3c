#!/usr/bin/env bash
# Run a command on the checkout, as root in a Debian container: in-debian.sh make test
# DEBIAN_RELEASE selects the release, and defaults to 12.
# The tests create namespaces, loop devices and guests, so the container is privileged and shares /dev.
# /tmp is a volume, because the tests mount overlays, which cannot be stored on Docker's own overlay.
set -euo pipefail
options=(--rm --init --privileged --env CI --volume /dev:/dev --volume /tmp)
options+=(--volume /lib/modules:/lib/modules:ro --volume "$PWD:/src" --workdir /src)
if micromamba="$(command -v micromamba)"; then
    options+=(--volume "$micromamba:/usr/local/bin/micromamba:ro")
fi
exec docker run "${options[@]}" "debian:${DEBIAN_RELEASE:-12}" bash -ec '
    chmod 1777 /tmp
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq \
        build-essential ca-certificates curl git iproute2 kmod openssh-client procps python3-dev python3-venv sudo
    git config --system safe.directory "*"
    exec "$@"' bash "$@"
