"""All secrets of a cluster are replaced while jobs take locks, and no job notices."""

import asyncio
import contextlib
import secrets
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.support.cli.invoking import process
from tests.support.cluster.lock_load import LockLoad, lock_load
from tests.support.cluster.machines import (
    HOSTS,
    INSTALLED,
    MEMBERS,
    Machines,
    exported_settings,
    gorillad,
)
from tests.support.selection import sized
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

CERTIFICATE_LOADED_MESSAGE = "is in use; it ends on"


class Operator:
    """An operator who follows the documentation, with a cluster of ``gorillad init``.

    Attributes:
        ca: The file with the CAs that the jobs trust.
        token: The file with the token of the jobs.

    """

    def __init__(self, directory: Path) -> None:
        self.settings = self.init(directory, "first")
        self.made = directory / "first"
        self.machines = Machines(directory, self.made)
        self.ca, self.token = directory / "jobs-ca.pem", directory / "jobs.token"
        shutil.copy(self.made / "ca.pem", self.ca)

    @staticmethod
    def init(directory: Path, name: str) -> dict[str, str]:
        """Make the files of a cluster; return the settings of its operator."""
        made = gorillad("init", *MEMBERS, "--directory", name, directory=directory)
        assert made.code == 0, made.err
        return exported_settings(made.out, directory)

    def gorilla(self, *arguments: str) -> str:
        done = process(*arguments, **self.settings)
        assert done.code == 0, done.err
        return done.out.strip()

    @contextlib.asynccontextmanager
    async def replacing(self) -> AsyncIterator[None]:
        """Wait until every node uses the certificate files that are changed meanwhile."""
        wanted = {
            name: self.machines.log(name).count(CERTIFICATE_LOADED_MESSAGE) + 1 for name in HOSTS
        }
        yield
        await asyncio.to_thread(
            until,
            lambda: all(
                self.machines.log(n).count(CERTIFICATE_LOADED_MESSAGE) >= wanted[n] for n in HOSTS
            ),
            "the nodes use the new files",
        )

    def folders(self) -> Iterator[tuple[str, Path]]:
        """Yield each machine with the folder that it has as /etc/gorilla."""
        return ((name, self.made / name) for name in HOSTS)

    async def restart(self) -> None:
        """Restart the nodes one by one."""
        for name in HOSTS:
            assert await asyncio.to_thread(self.machines.stop, name) == [0]
            self.machines.start(name)
            await self.machines.until_ready(name)


@pytest.fixture
async def operator(tmp_path) -> AsyncIterator[Operator]:
    made = Operator(tmp_path)
    try:
        made.machines.start()
        await made.machines.until_ready()
        yield made
    finally:
        made.machines.close()


async def renew_certificates(operator: Operator) -> None:
    """Issue new certificates with the same CA."""
    authority = operator.made / "authority"
    async with operator.replacing():
        for name, folder in operator.folders():
            keys = [f"--ca-cert={authority}/ca.pem", f"--ca-key={authority}/ca.key"]
            asked = ("certificate", name, HOSTS[name], *keys)
            issued = await asyncio.to_thread(gorillad, *asked, directory=operator.made)
            assert issued.code == 0, issued.err
            for kind in ("pem", "key"):
                (operator.made / f"{name}.{kind}").replace(folder / f"node.{kind}")


async def replace_token(operator: Operator) -> None:
    """The jobs get another token; the old one is refused soon."""
    old = operator.token.read_text()
    rotate = ("token", "rotate", "jobs", "--overlap", "8")
    operator.token.write_text(await asyncio.to_thread(operator.gorilla, *rotate))
    settings = operator.settings | {"GORILLA_TOKEN": old}

    def is_refused() -> bool:
        return process("token", "whoami", **settings).code != 0

    await asyncio.to_thread(until, is_refused, "the old token is refused", every_s=2)


async def replace_authority(operator: Operator) -> None:
    """Rotate the CA: trust both, renew the certificates, then trust only the new CA."""
    directory = operator.made.parent
    await asyncio.to_thread(Operator.init, directory, "second")
    old, new = ((directory / name / "ca.pem").read_text() for name in ("first", "second"))
    operator.ca.write_text(old + new)
    async with operator.replacing():
        for _, folder in operator.folders():
            (folder / "ca.pem").write_text(old + new)
    async with operator.replacing():
        for name, folder in operator.folders():
            for file in ("node.pem", "node.key"):
                shutil.copy(directory / "second" / name / file, folder / file)
    operator.ca.write_text(new)
    async with operator.replacing():
        for _, folder in operator.folders():
            (folder / "ca.pem").write_text(new)
    operator.machines.trust(operator.ca)
    operator.settings["GORILLA_CA_FILE"] = str(operator.ca)


async def replace_secret(operator: Operator) -> None:
    """Rotate the cluster secret; the nodes accept both secrets meanwhile."""
    new = secrets.token_hex(32)
    config = (operator.made / "n1" / "cluster.toml").read_text()
    previous = f'[cluster]\nsecret_previous_file = "{INSTALLED}/cluster.secret.previous"'
    for _, folder in operator.folders():
        (folder / "cluster.secret").rename(folder / "cluster.secret.previous")
        (folder / "cluster.secret").write_text(new)
        (folder / "cluster.toml").write_text(config.replace("[cluster]", previous))
    await operator.restart()
    for _, folder in operator.folders():
        (folder / "cluster.secret.previous").unlink()
        (folder / "cluster.toml").write_text(config)
    await operator.restart()


async def test_certificates_token_ca_and_secret_are_rotated_under_load(operator):
    operator.token.write_text(operator.gorilla("token", "create", "jobs", "--may", "lock"))
    urls = operator.settings["GORILLA_ENDPOINTS"].split(",")
    files = {"ca_file": str(operator.ca), "token_file": str(operator.token)}
    parts = {
        "certificates": renew_certificates,
        "token": replace_token,
        "authority": replace_authority,
        "secret": replace_secret,
    }
    told: dict[str, LockLoad] = {}
    async with lock_load("all", *urls, **files) as throughout:
        for part, replace in parts.items():
            async with contextlib.AsyncExitStack() as stack:
                if sized(False, True):  # new clients too, with figures for this part
                    told[part] = await stack.enter_async_context(lock_load(part, *urls, **files))
                await replace(operator)
                await throughout.wait_for_progress()
    for part, load in {**told, "all of them": throughout}.items():
        print(f"\n{part}: {load}", end="")
    assert throughout.failed == []
    assert [load.failed for load in told.values()] == [[]] * len(told)
    assert "3 nodes are all in term" in operator.gorilla("doctor", "--seconds", "1")
