"""``gorilla crontab``: the group of commands that move a crontab to ``gorilla cron``."""

import click

from gorilla.cli.crontab.checking.command import check
from gorilla.cli.crontab.converting.command import convert
from gorilla.cli.crontab.installing.command import install
from gorilla.cli.crontab.installing.probe import probe
from gorilla.cli.crontab.uninstalling.command import uninstall
from gorilla.cli.options import CommandGroup


@click.group(cls=CommandGroup)
def crontab() -> None:
    """Convert the lines of a crontab to gorilla cron, check them, and install them.

    Each of these commands except uninstall takes a FILE with a crontab, or - for standard input.
    Without FILE, it reads your own crontab: the file named in GORILLA_CRONTAB if that is set, and
    otherwise the output of crontab -l.
    """


crontab.add_command(install)
crontab.add_command(convert)
crontab.add_command(check)
crontab.add_command(uninstall)
crontab.add_command(probe)
