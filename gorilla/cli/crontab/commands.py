"""``gorilla crontab``: the group of commands that move a crontab to ``gorilla cron``."""

import click

from gorilla.cli.crontab.check_command import check
from gorilla.cli.crontab.convert_command import convert
from gorilla.cli.options import CommandGroup


@click.group(cls=CommandGroup)
def crontab() -> None:
    """Convert a crontab to gorilla cron, and check it.

    FILE is a crontab, or - for stdin. The default is your own: the file that GORILLA_CRONTAB names,
    or else the output of crontab -l.
    """


crontab.add_command(convert)
crontab.add_command(check)
