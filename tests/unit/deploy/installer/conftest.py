import contextlib
from collections.abc import Iterator

import pytest

from installer.command_line import main
from tests.support.deploy.installer_machine import InstallerMachine, Member, serving_member


@pytest.fixture
def members() -> Iterator[dict[str, Member]]:
    with contextlib.ExitStack() as stack:
        yield {name: stack.enter_context(serving_member()) for name in ("n1", "n2", "n3")}


@pytest.fixture
def here(tmp_path, monkeypatch) -> InstallerMachine:
    machine = InstallerMachine(tmp_path)
    for name, value in machine.variables.items():
        monkeypatch.setenv(name, value)
    return machine


@pytest.fixture
def attempt(here, capfd):
    def run(*options: str, code: int) -> str:
        actual = main(options, here.folder, here.machine)
        output = "".join(capfd.readouterr())
        assert actual == code, output
        return output

    return run


@pytest.fixture
def install(attempt):
    return lambda *options: attempt(*options, code=0)


@pytest.fixture
def refuse(here, attempt):
    """Run the installer, which must fail without touching the service."""

    def run(*options: str) -> str:
        here.take_log("systemctl")
        output = attempt(*options, code=1)
        assert here.take_log("systemctl") == []
        return output

    return run
