"""Standalone PostgreSQL servers from a plain ``initdb``: any version, primary or standby."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from gorilla.storage.embedded_programs import (
    ensure_programs_accessible,
    find_installed_versions,
    find_wheel_versions,
    popen_arguments,
    server_account,
    set_owner,
)
from tests.support.cluster.local_cluster import free_ports
from tests.support.storage.postgres import reachable_directory


def every_version() -> dict[int, Path]:
    """Return the ``bin`` directory of each PostgreSQL major version on this machine."""
    return {**find_wheel_versions(), **find_installed_versions(server_account(Path("none")))}


class Server:
    """A server on a port of 127.0.0.1, with the user and database that ``initdb`` creates.

    Args:
        programs: The ``bin`` directory of the version to run.
        directory: The server's directory; the server's account becomes its owner.
        options: Additional options for ``initdb``.
        entering: A prefix for each command, which must also switch the account.
        address: Another address to listen on, for the machines of its subnet.

    """

    def __init__(
        self,
        programs: Path,
        directory: Path,
        options: Sequence[str] = (),
        entering: Sequence[str] = (),
        address: str | None = None,
    ) -> None:
        self._account = server_account(directory / "data")
        self._directory = directory
        set_owner(directory, self._account)
        self._programs = ensure_programs_accessible(
            programs, directory, self._account, in_use=False
        )
        self._data = directory / "data"
        self._entering = entering
        (self.port,) = free_ports(1)
        basics = ("--auth=trust", "--username=gorilla", "--no-sync")
        self._run("initdb", *basics, "-D", str(self._data), *options)
        self._addresses = f"127.0.0.1,{address}" if address else "127.0.0.1"
        if address:
            with (self._data / "pg_hba.conf").open("a") as rules:
                rules.write(f"host all all {address}/24 scram-sha-256\n")
        self.start()

    def start(self) -> None:
        """Start the server, and wait until it accepts connections."""
        options = f"-c listen_addresses={self._addresses} -p {self.port} -k {self._directory} -F"
        log = str(self._directory / "log")
        self._run("pg_ctl", "start", "-w", "-D", str(self._data), "-l", log, "-o", options)

    def stop(self) -> None:
        """Stop the server, even with clients connected."""
        self._run("pg_ctl", "stop", "-w", "-D", str(self._data), "-m", "fast")

    def become_standby(self) -> None:
        """Restart the server as a standby."""
        self.stop()
        (self._data / "standby.signal").touch()
        self.start()

    def promote(self) -> None:
        """Promote a standby to primary; open connections stay open."""
        self._run("pg_ctl", "promote", "-w", "-D", str(self._data))

    def url(self, database: str = "postgres", user: str = "gorilla") -> str:
        """URL of a database."""
        return f"postgresql://{user}@127.0.0.1:{self.port}/{database}"

    def _run(self, program: str, *arguments: str) -> None:
        subprocess.run(
            [*self._entering, self._programs / program, *arguments],
            check=True,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=300,
            **popen_arguments(None if self._entering else self._account, self._directory),
        )


@contextmanager
def running(programs: Path) -> Iterator[Server]:
    """Run a separate server for the duration of the block."""
    with reachable_directory() as directory:
        server = Server(programs, directory)
        try:
            yield server
        finally:
            server.stop()
