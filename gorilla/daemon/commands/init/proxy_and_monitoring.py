"""Generates a cluster's HAProxy and Prometheus configurations from the example files."""

import json
import re
from collections.abc import Sequence
from typing import Final

from gorilla.config import MemberConfig
from gorilla.daemon.commands.examples import EXAMPLES, find_example_file

_HEADING_PATTERN: Final = r"\A(#.*\n)+"

_HAPROXY_HEADING: Final = """\
# Written by gorillad init. Keep ca.pem, haproxy.pem and haproxy.pem.key beside this file.
# docs/operations/load-balancer.md explains the settings.
"""

_HAPROXY_GLOBAL: Final = """\
global
    default-path config
    # HAProxy's packages create this account. Remove both lines if another user than root starts it.
    user haproxy
    group haproxy
"""

_PROMETHEUS_HEADING: Final = """\
# Written by gorillad init. Keep ca.pem and alerts.yaml beside this file. Scraping needs no token.
# The alerts expect one job for each cluster, with a name that begins with "gorilla".
"""


def render_proxy_and_monitoring_files(members: Sequence[MemberConfig]) -> dict[str, bytes]:
    return {
        "haproxy.cfg": _render_haproxy_config(members),
        "prometheus.yml": _render_prometheus_config(members),
        "alerts.yaml": find_example_file(EXAMPLES["alerts"]).read_bytes(),
    }


def _render_haproxy_config(members: Sequence[MemberConfig]) -> bytes:
    names = [member.name for member in members]
    # Server names must be unique, and no member's name has a dot.
    is_taken = any(f"{name}-unchecked" in names for name in names)
    checked, unchecked = (
        "".join(
            f"    server {member.name}{suffix} {member.http} verifyhost {member.name}{option}\n"
            for member in members
        )
        for suffix, option in (("", ""), (".unchecked" if is_taken else "-unchecked", " backup"))
    )
    by_denials = "".join(
        f"    use-server {name} if {{ req.hdr(Gorilla-Denials) -m str {number} }}\n"
        for number, name in enumerate(names, start=1)
    )
    # A member whose name does not resolve must not keep HAProxy from starting.
    tls = "    default-server ssl verify required ca-file ca.pem init-addr libc,none\n"
    everywhere = ":::4080 v4v6" if any("[" in member.http for member in members) else ":4080"
    return _edit_example(
        EXAMPLES["haproxy"],
        {
            _HEADING_PATTERN: _HAPROXY_HEADING,
            r"^global\n": _HAPROXY_GLOBAL,
            r"timeout connect \S+": "timeout connect 10s",
            r"^    bind .*": f"    bind {everywhere} ssl crt haproxy.pem",
            r"^backend nodes\n": "backend nodes\n    http-reuse always\n",
            r"^    use-server .*\n": by_denials,
            # These patterns must not match the new lines, whatever the members' names are.
            r"(^    server n\d \S+\n)+": tls + checked,
            r"(^    server n\d-unchecked \S+ backup\n)+": unchecked,
        },
    )


def _render_prometheus_config(members: Sequence[MemberConfig]) -> bytes:
    tls = "    scheme: https\n    tls_config: {ca_file: ca.pem}\n"
    return _edit_example(
        "deploy/prometheus/prometheus.yml",
        {
            _HEADING_PATTERN: _PROMETHEUS_HEADING,
            r"^    static_configs:": f"{tls}    static_configs:",
            r"targets: .*": f"targets: {json.dumps([member.http for member in members])}",
        },
    )


def _edit_example(path: str, replacements: dict[str, str]) -> bytes:
    text = find_example_file(path).read_text(encoding="utf-8")
    for pattern, replacement in replacements.items():
        text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
        assert count == 1, f"{path} has {count} places for {pattern}"
    return text.encode()
