#!/usr/bin/env bash
# Build the Debian package in build/packages. The staged files stay in build/package-work/root.
#   COMPRESSION=gzip builds faster than the default, xz.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tools/progress.sh
source deploy/architecture.sh
umask 022

python=/usr/bin/python3
root="$work/root"
prefix=/usr/lib/ringstack
python_version="$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')"
site="lib/python$python_version/site-packages"
version="$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)"
# A build of a later commit must be an upgrade, and the release must be an upgrade of all of them.
if [ "$(git describe --tags --exact-match 2>/dev/null)" != "v$version" ]; then
    version+="$(TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format='~git%cd.%h' \
        2>/dev/null || true)"
fi
package="$output/ringstack_${version}_$architecture.deb"

# compile DIRECTORY: compile a site-packages directory, and record only the installed paths.
compile() {
    "$python" -m compileall -f -j 0 --invalidation-mode unchecked-hash -d "$prefix/$site" "$1"
}

# The dependencies are reused until requirements/runtime.txt or Python changes.
install_dependencies() {
    stamp="$("$python" -VV && cat requirements/runtime.txt)"
    [ "$stamp" != "$(cat "$work/dependencies.stamp" 2>/dev/null)" ] || return 0
    rm -rf "$work"
    "$python" -m venv "$work/pip"
    libc="$(getconf GNU_LIBC_VERSION | cut -d . -f 2)"
    mapfile -t platforms < <(seq -f "--platform=manylinux_2_%g_$machine" "$libc" -1 17)
    # pip evaluates environment markers for this machine, and not for the target.
    sed "s/platform_machine == '$machine'/os_name == 'posix'/; /platform_machine/d" \
        requirements/runtime.txt >"$work/requirements.txt"
    "$work/pip/bin/pip" install --no-deps --no-compile --target "$work/dependencies" \
        --only-binary :all: "${platforms[@]}" --platform="manylinux2014_$machine" \
        -r "$work/requirements.txt"
    compile "$work/dependencies" || true # Some packages include files for other Pythons.
    echo "$stamp" >"$work/dependencies.stamp"
}

# The build uses a copy of the source, because setuptools keeps deleted modules in its build tree.
install_ringstack() {
    rm -rf "$work/source" "$work/ringstack"
    mkdir "$work/source"
    for init_file in */__init__.py; do dirname "$init_file"; done |
        tar -c --exclude=__pycache__ -T - docs pyproject.toml README.md LICENSE |
        tar -x -C "$work/source"
    PYTHONPATH="$work/dependencies" "$work/pip/bin/pip" install --no-deps --no-compile \
        --no-build-isolation --target "$work/ringstack" "$work/source"
    compile "$work/ringstack"
}

stage_environment() {
    mkdir -p "$root$prefix/bin" "$root$prefix/$site" "$root/usr/bin"
    cp -a "$work/dependencies/." "$work/ringstack/." "$root$prefix/$site"
    # These files name the build directory or the source of a download.
    rm -rf "${root:?}$prefix/$site/bin" "$root$prefix/$site"/*.dist-info/direct_url.json
    printf 'home = /usr/bin\ninclude-system-site-packages = false\n' >"$root$prefix/pyvenv.cfg"
    ln -s "/usr/bin/python$python_version" "$root$prefix/bin/python"
    install deploy/debian/ringstack "$root$prefix/bin/ringstack"
    ln -s ../lib/ringstack/bin/ringstack "$root/usr/bin/ringstack"
}

stage() {
    rm -rf "$root"
    stage_environment
    install -D -m 644 -t "$root/lib/systemd/system" deploy/debian/*.service
    install -D -m 644 -t "$root/usr/share/doc/ringstack/operations" docs/operations/*.md
    install -m 644 README.md THREAT_MODEL.md CHANGELOG.md "$root/usr/share/doc/ringstack"
    {
        echo "Each bundled library has its licence in $prefix/$site/*.dist-info."
        cat LICENSE
    } >"$root/usr/share/doc/ringstack/copyright"
    if [ -d deploy/monitoring ]; then
        mkdir -p "$root/usr/share/ringstack"
        cp -r deploy/monitoring "$root/usr/share/ringstack"
    fi
    mkdir -p "$root/etc/ringstack"
    ln -s /var/lib/ringstack/ringstack.toml "$root/etc/ringstack/ringstack.toml"
    chmod -R u+w,go+rX,go-w,a-s "$root"
    if grep -rlF -e "$work" "$root"; then
        echo "The files above name the build directory." && false
    fi
}

write_package() {
    install -D -t "$root/DEBIAN" deploy/debian/{preinst,postinst,prerm,postrm}
    sed -e "s/@VERSION@/$version/" -e "s/@ARCHITECTURE@/$architecture/" \
        -e "s/@SIZE@/$(du -sk --apparent-size "$root" | cut -f 1)/" \
        -e "s/@PYTHON@/$python_version/" -e "s/@NEXT_PYTHON@/3.$((${python_version#3.} + 1))/" \
        -e "s/@LIBC@/$(getconf GNU_LIBC_VERSION | cut -d ' ' -f 2)/" \
        deploy/debian/control >"$root/DEBIAN/control"
    (cd "$root" && find lib usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    mkdir -p "$output"
    rm -f "$output"/ringstack_*.deb
    options=(-Zxz)
    [ "${COMPRESSION:-xz}" = xz ] || options=("-Z$COMPRESSION" -z1)
    dpkg-deb --root-owner-group "${options[@]}" --build "$root" "$package"
}

STEPS=5
step "Installing the build tools" install_debian python3-venv
step "Installing the pinned Python packages" install_dependencies
step "Building Ringstack" install_ringstack
step "Staging the files" stage
step "Compressing the Debian package" write_package
echo "$package ($(du -h "$package" | cut -f 1))"
