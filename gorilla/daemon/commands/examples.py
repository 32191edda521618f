"""``gorillad example-config``: prints the example files, from a checkout or an installed wheel."""

import argparse
import sys
from pathlib import Path
from typing import Final

from gorilla.daemon.failures import CommandError, ExitCode

EXAMPLES: Final = {
    "cluster": "cluster.example.toml",
    "env": ".env.example",
    "service": "deploy/gorillad.service",
    "haproxy": "deploy/haproxy.cfg",
    "nginx": "deploy/nginx.conf",
    "alerts": "deploy/prometheus/alerts.yaml",
    "dashboard": "deploy/grafana/gorilla.json",
}
"""The path of each example file in the source tree; a wheel has them all in one directory."""


def declare_command(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "what",
        nargs="?",
        choices=EXAMPLES,
        default="cluster",
        metavar="WHAT",
        help="cluster (default): the TOML file of a cluster; env: the same settings as variables; "
        "service: the systemd unit; haproxy, nginx: the configuration of a load balancer; alerts: "
        "rules for Prometheus; dashboard: for Grafana",
    )
    command.set_defaults(run=example_config)


def example_config(arguments: argparse.Namespace) -> int:
    """Print the chosen file unchanged."""
    sys.stdout.flush()
    sys.stdout.buffer.write(find_example_file(EXAMPLES[arguments.what]).read_bytes())
    sys.stdout.flush()
    return ExitCode.DONE


def find_example_file(path: str) -> Path:
    """Locate an example file, in a wheel or a checkout, by its path in the source tree."""
    here = Path(__file__).resolve().parents[1]
    for place in (here / "examples" / Path(path).name, here.parent.parent / path):
        if place.is_file():
            return place
    raise CommandError(f"there is no {path} beside {here}: install Gorilla again from its source")
