#!/usr/bin/env bash
# Configure a root with extracted Debian packages: configure_base.sh ROOT
# This replaces the packages' own scripts, which would need an emulator for another architecture.
set -euo pipefail
cd "$1"
printf '%s\n' root:x:0:0::/tmp:/bin/sh ringstack:x:10001:10001::/tmp:/bin/sh >etc/passwd
printf '%s\n' root:x:0: ringstack:x:10001: >etc/group
cp usr/share/libc-bin/nsswitch.conf etc
awk 1 usr/share/ca-certificates/mozilla/*.crt >etc/ssl/certs/ca-certificates.crt
/usr/bin/python3 -m compileall -q -j 0 --invalidation-mode unchecked-hash -p / usr/lib/python3.*
# Vulnerability scanners read this list.
for package in var/cache/apt/archives/*.deb; do
    dpkg-deb --field "$package" && printf 'Status: install ok installed\n\n'
done >var/lib/dpkg/status
find usr/share/doc -type f ! -name copyright -delete
rm -rf usr/share/{info,locale,man}
find . -xdev -type f -perm /6000 -exec chmod a-s {} +
