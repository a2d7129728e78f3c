#!/usr/bin/env bash
# Build the OCI image archive in build/packages, from the files that deploy/debian/build.sh staged.
# The build needs no container engine and no emulator. mmdebstrap runs as root.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tools/progress.sh
source deploy/architecture.sh
umask 022

layout="$work/image"
user=10001
version="$(sed -n 's/^Version: //p' "$work/root/DEBIAN/control")"
tag="$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)"
image="$layout:$tag"
archive="$output/ringstack_${version}_$architecture.oci.tar"
release="$(. /etc/os-release && echo "$VERSION_CODENAME")"
packages=base-files,libc-bin,dash,coreutils,util-linux,python3,ca-certificates,tzdata,libstdc++6,tini,qemu-utils

debian_sources() {
    apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' \
        'Created-By: Packages' 'Origin: Debian' 'Component: main' | sort -u
}

# The base layer is reused only on the same day, so that later builds get security updates.
build_base() {
    stamp="$(date -I && cat deploy/image/*.sh)"
    [ "$stamp" != "$(cat "$work/base.stamp" 2>/dev/null)" ] || return 0
    rm -f "$work/base.stamp"
    [ -n "$(debian_sources)" ] || "${sudo[@]}" apt-get update
    mapfile -t sources < <(debian_sources)
    mapfile -t options < <(apt-config dump |
        sed -nE 's/^Acquire::(Check-|http|Retries)/--aptopt=&/p')
    "${sudo[@]}" mmdebstrap --verbose --variant=extract --format=tar --include="$packages" \
        --architectures="$architecture" "${options[@]}" \
        --extract-hook=deploy/image/configure_base.sh \
        "$release" - "${sources[@]}" >"$work/base.tar"
    # Remove the apt settings, the name and the resolver of the build machine.
    tar --delete --wildcards -f "$work/base.tar" './dev/?*' ./etc/apt ./etc/hostname \
        ./etc/resolv.conf ./var/log ./var/cache
    echo "$stamp" >"$work/base.stamp"
}

add_layers() {
    rm -rf "$layout"
    umoci init --layout "$layout"
    umoci new --image "$image"
    tar -c --owner=0 --group=0 --numeric-owner -f "$work/ringstack.tar" -C "$work/root" \
        --exclude=./usr/bin/ringstack ./usr
    tar -r --owner=0 --group=0 --numeric-owner --mode=0755 -f "$work/ringstack.tar" \
        --transform 's|^|./usr/bin/|' -C deploy/image ringstack
    # A new named volume takes the owner and mode of this directory, so any user can start in it.
    mkdir -p "$work/volume/var/lib/ringstack"
    tar -r --owner=$user --group=$user --numeric-owner --mode=1777 -f "$work/ringstack.tar" \
        -C "$work/volume" ./var/lib/ringstack
    umoci raw add-layer --image "$image" --history.created_by "Debian $release" "$work/base.tar"
    umoci raw add-layer --image "$image" --history.created_by "Ringstack" "$work/ringstack.tar"
    rm "$work/ringstack.tar"
}

# tini is process 1: it forwards signals and reaps orphans.
write_archive() {
    umoci config --image "$image" --no-history --architecture "$architecture" \
        --config.user "$user:$user" --config.workingdir / --config.volume /var/lib/ringstack \
        --config.entrypoint /usr/bin/tini --config.entrypoint -- \
        --config.entrypoint /usr/bin/ringstack --config.cmd up \
        --config.exposedports 8080/tcp --config.exposedports 5000/tcp \
        --config.exposedports 9480/tcp \
        --config.env PATH=/usr/sbin:/usr/bin:/sbin:/bin --config.env LANG=C.UTF-8 \
        --config.env HOME=/tmp --config.env RINGSTACK_LISTEN=0.0.0.0 \
        --config.env RINGSTACK_WITHOUT=compute \
        --config.label org.opencontainers.image.title=Ringstack \
        --config.label "org.opencontainers.image.version=$version"
    umoci gc --layout "$layout"
    /usr/bin/python3 deploy/image/finish_layout.py "$layout" "$tag"
    chmod -R go+rX "$layout"
    rm -f "$output"/ringstack_*.oci.tar
    tar -c --owner=0 --group=0 --numeric-owner -f "$archive" -C "$layout" \
        oci-layout index.json manifest.json blobs
}

STEPS=4
step "Installing the image tools" install_debian mmdebstrap umoci
step "Building the Debian base layer" build_base
step "Compressing the layers" add_layers
step "Writing the image archive" write_archive
echo "$archive ($(du -h "$archive" | cut -f 1))"
