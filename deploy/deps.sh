#!/bin/sh
# Creates the environment in .venv: a recent Python, the packages of a lock file with their hashes,
# and the project itself. make runs this script when a lock file has changed.
#
#     deploy/deps.sh .venv deploy/lock/dev.txt
set -eu
venv=$1
lock=$2

new_enough() {
    "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1
}

has_venv() {
    "$1" -c 'import ensurepip, venv' >/dev/null 2>&1
}

is_usable() {
    new_enough "$1" && has_venv "$1"
}

# pyenv's default build is much slower than an optimised one. Distributions optimise the Python in
# /usr, although Debian's does not record that.
is_optimised() {
    is_usable "$1" && "$1" -c 'import sys, sysconfig
options = sysconfig.get_config_var("CONFIG_ARGS") or ""
sys.exit(sys.base_prefix != "/usr" and "--enable-optimizations" not in options)' >/dev/null 2>&1
}

first_on_path() ( # first_on_path CHECK: prints the first Python on the PATH that passes the check
    set -f
    IFS=:
    for name in python3 python3.14 python3.13 python3.12 python3.11; do
        for directory in $PATH; do
            if [ -x "$directory/$name" ] && "$1" "$directory/$name"; then
                echo "$directory/$name"
                exit 0
            fi
        done
    done
    exit 1
)

find_python() {
    if [ -n "${PYTHON:-}" ] && new_enough "$PYTHON"; then
        echo "$PYTHON"
        return
    fi
    for check in is_optimised is_usable new_enough; do
        first_on_path "$check" && return
    done
    echo "gorilla: Gorilla needs Python 3.11 or later, and there is none on the PATH." >&2
    echo "gorilla: install it (Debian: apt-get install python3 python3-venv), or set its path:" \
         "make PYTHON=/path/to/python3.12" >&2
    exit 1
}

if ! new_enough "$venv/bin/python"; then
    python=$(find_python)
    if ! has_venv "$python"; then
        echo "gorilla: $python has no venv module (Debian: apt-get install python3-venv)." >&2
        exit 1
    fi
    echo "gorilla: creating $venv with $("$python" -V) ($python)"
    "$python" -m venv --clear --without-pip "$venv"
fi

exec "$venv/bin/python" -m tools.install.packages "$lock"
