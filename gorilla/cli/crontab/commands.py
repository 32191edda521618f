"""``gorilla crontab``: the group of commands that move a crontab to ``gorilla cron``."""

import click

from gorilla.cli.crontab.check_command import check
from gorilla.cli.crontab.convert_command import convert
from gorilla.cli.crontab.install_command import install
from gorilla.cli.crontab.probe import probe
from gorilla.cli.crontab.uninstall_command import uninstall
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
