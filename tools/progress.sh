# Numbered steps with signs of life, for setup.sh and the package builds. Source this file in bash,
# and set STEPS to the number of steps.

step_number=0
sudo=()
[ "$(id -u)" = 0 ] || sudo=(sudo)

# step TITLE COMMAND...: run a command, and print its latest line of output every five seconds.
# If the command fails, print the end of its output and exit.
step() {
    local title="$1" started=$SECONDS log ticker status
    shift
    step_number=$((step_number + 1))
    echo "[$step_number/$STEPS] $title"
    log="$(mktemp)"
    (
        while sleep 5 >/dev/null 2>&1 && kill -0 $$ 2>/dev/null; do
            # Leave out addresses, because those of a private mirror may hold a password.
            latest="$(tail -n 1 "$log" | tr -d '\r' | sed -E 's|[a-z+]+://[^ ]*||g' | cut -c 1-80)"
            printf '      %3d s  %s\n' $((SECONDS - started)) "$latest"
        done
    ) &
    ticker=$!
    set +e
    (set -e; "$@") >"$log" 2>&1
    status=$?
    set -e
    kill "$ticker"
    wait "$ticker" 2>/dev/null || true
    if [ "$status" != 0 ]; then
        tail -n 30 "$log" >&2
        echo "Step $step_number failed. Its complete output is in $log." >&2
        exit "$status"
    fi
    rm -f "$log"
}

# install_debian PACKAGE...: install the Debian packages that are missing.
install_debian() {
    local package missing=()
    for package in "$@"; do
        [ "$(dpkg-query -Wf '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] ||
            missing+=("$package")
    done
    [ "${#missing[@]}" != 0 ] || return 0
    "${sudo[@]}" apt-get update
    "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y --no-install-recommends "${missing[@]}"
}
