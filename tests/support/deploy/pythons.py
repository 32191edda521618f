"""Upgrades the Python of a site's machines as an operating system does.

Both Pythons are copies of one interpreter, because the site has packages for only one version.
"""

import re
import shutil

from tests.support.deploy.site import InstallationSite, machine_python

_PROGRAMS = "/usr/local/bin"


def install_first_python(site: InstallationSite) -> None:
    """Give each machine a ``python3`` of its own, which all later install commands use."""
    for machine in site.hosts:
        _point_python3_at_copy(site, machine, "python-old")
    ssh = site.directory / "operator-bin/ssh"
    ssh.write_text(re.sub(r'PYTHON=".*?"', f'PYTHON="{_PROGRAMS}/python3"', ssh.read_text()))


def upgrade_python(site: InstallationSite, machine: str) -> None:
    _point_python3_at_copy(site, machine, "python-new")


def remove_first_python(site: InstallationSite, machine: str) -> None:
    site.file(machine, f"{_PROGRAMS}/python-old").unlink()


def _point_python3_at_copy(site: InstallationSite, machine: str, name: str) -> None:
    programs = site.file(machine, _PROGRAMS)
    shutil.copy(machine_python(), programs / name)
    (programs / "python3").unlink(missing_ok=True)
    (programs / "python3").symlink_to(name)
