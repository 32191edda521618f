"""``gorilla crontab probe``: the hidden command that cron starts for an installation's proof."""

from collections.abc import Mapping

import click
import msgspec

from gorilla.cli.crontab.options import read_crontab
from gorilla.cli.crontab.reading.daemon import Daemon, find_daemon, find_zone, name_zone
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import CliState
from gorilla.cli.options import LeafCommand
from gorilla.client.provenance import read_machine_name


class Observation(msgspec.Struct, frozen=True):
    """What a start of ``gorilla cron`` would have found. The zone is "" if it is unknown."""

    zone: str
    machine: str
    cluster_id: str
    cluster_name: str


@click.command(cls=LeafCommand, hidden=True)
@click.argument("ticket")
@click.pass_obj
def probe(cli: CliState, /, ticket: str) -> None:
    """Find the crontab line with this TICKET, reach the cluster, and print what was found."""
    lines = read_crontab(None, system=False).jobs
    own = next((line for line in lines if ticket in line.command), None)
    if own is None:
        raise CommandError("The crontab that gorilla reads lacks this line.", ExitCode.NOT_FOUND)
    cli.client().tokens.whoami()
    cluster, zone = cli.client().cluster.status(), name_cron_zone(find_daemon(), own.variables)
    observation = Observation(zone, read_machine_name(), cluster.cluster_id, cluster.name)
    cli.out.write(msgspec.json.encode(observation).decode() + "\n")


def name_cron_zone(daemon: Daemon, variables: Mapping[str, str]) -> str:
    """Return the zone that a line without ``--time-zone`` gets, or "" if it needs that option."""
    try:
        return find_zone(daemon, variables) or name_zone(None)
    except CommandError:
        return ""
