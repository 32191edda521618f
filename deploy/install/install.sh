#!/bin/sh
# Installs, upgrades or removes a node or a client from its folder of `gorillad init`. Run it as
# root; --help lists the options. This script only finds a Python for installer.zip.
set -eu
export PATH="$PATH:/usr/sbin:/sbin"

for python in ${PYTHON:-python3 python3.13 python3.12 python3.11 python3.14}; do
    if "$python" -I -c 'import ensurepip, tomllib, venv' 2>/dev/null; then
        PYTHON=$python exec "$python" -I "$(dirname "$0")/installer.zip" "$@"
    fi
done
echo "install.sh: error: this machine needs Python 3.11 or later with venv (Debian: apt-get" \
    "install python3-venv); PYTHON names one that is not on the PATH" >&2
exit 1
