"""``gorilla crontab``: the group of commands that move a crontab to ``gorilla cron``."""

import click

from gorilla.cli.crontab.check_command import check
from gorilla.cli.crontab.convert_command import convert
from gorilla.cli.crontab.install_command import install
from gorilla.cli.crontab.probe import probe
from gorilla.cli.options import CommandGroup


@click.group(cls=CommandGroup)
def crontab() -> None:
    """Move a crontab to gorilla cron, and check it.

    FILE is a crontab, or - for stdin. The default is your own: the file that GORILLA_CRONTAB names,
    or else the output of crontab -l.
    """


crontab.add_command(install)
crontab.add_command(convert)
crontab.add_command(check)
crontab.add_command(probe)
