# The target of a package build, and its directories. ARCHITECTURE is amd64 or arm64.
native="$(dpkg --print-architecture)"
architecture="${ARCHITECTURE:-$native}"
work="$PWD/build/package-work"
output=build/packages
case "$architecture" in
    amd64) machine=x86_64 ;;
    arm64) machine=aarch64 ;;
    *) echo "ARCHITECTURE must be amd64 or arm64" >&2 && exit 1 ;;
esac
if [ "$architecture" != "$native" ]; then
    work+="-$architecture"
    output+="/$architecture"
fi
