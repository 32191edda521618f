"""The import paths of the releases still work: ``tests/released/*-imports.toml`` lists them.

0.1.0 and 0.2.0 promised every name of their modules. Later releases promise only documented names.
"""

import dis
import importlib
import inspect
import pickle
import pkgutil
import subprocess
import sys
import tomllib
from unittest import mock

import pytest

import gorilla.client
import gorilla.wire
from gorilla import moved
from gorilla.client.core import retry
from tests.support.releases.builds import RELEASES
from tests.support.tree import ROOT

RELEASED = ROOT / "tests" / "released"

REMOVED = {
    f"gorilla.client.{module}:{name}"
    for module, names in {
        # The steps of an acquire.
        "ending": "acquire",
        "taking": "Taken take let_go",
        "core.acquire": "take let_go",
        # A thread for each hold, and the layer that gathered their requests.
        "keeping": "keep",
        "kinds": "Kept",
        "core.keepalive": "keep",
        "core.kinds": "RenewedHold",
        "core.batch": "with_others",
        "core.batching": "GATHERED_S_LEAST LOOK_S LOOKS_MAX Place place_of",
        # What adapted urllib3.
        "connections": "current",
        "transports.connections": "current",
        "transports.latches": "Idle",
        "transports.log_filter": "install mask",
    }.items()
    for name in names.split()
}
"""Internals without a successor. No client ever gave one of them to a program, or took one."""

GENERATORS = ("gorilla.client.reference:", "gorilla.client.reference_reading:")
"""They wrote the reference, which ``tools/docs`` does now; that is not installed."""


def record_of(version: str) -> dict:
    return tomllib.loads((RELEASED / f"{version}-imports.toml").read_text())


def paths_of(version: str) -> list[str]:
    modules = record_of(version)
    modules.pop("members", None)
    return [f"{module}:{name}" for module, names in modules.items() for name in names]


def members_of(kind: type) -> set[str]:
    """Return the members of a class, with its annotated fields and the attributes that it sets."""
    found = set(dir(kind))
    for base in kind.__mro__:
        found.update(inspect.get_annotations(base))
        if inspect.isfunction(constructor := vars(base).get("__init__")):
            steps = dis.get_instructions(constructor)
            found.update(step.argval for step in steps if step.opname == "STORE_ATTR")
    return found


def is_there(path: str) -> bool:
    try:
        pkgutil.resolve_name(path)
    except (ImportError, AttributeError):
        return False
    return True


def run(program: str) -> None:
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program],
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("version", RELEASES)
def test_every_import_path_of_a_release_works(version):
    paths = [path for path in paths_of(version) if not path.startswith(GENERATORS)]

    gone = {path for path in paths if not is_there(path)}

    assert len(paths) > 100
    assert gone == REMOVED & set(paths), "add rows to gorilla/moved.py"


@pytest.mark.parametrize("version", [one for one in RELEASES if one not in {"0.1.0", "0.2.0"}])
def test_every_client_method_and_attribute_documented_in_an_earlier_release_still_exists(version):
    gone = [
        f"{name}.{member}"
        for name, members in record_of(version)["members"].items()
        for member in set(members) - members_of(getattr(gorilla.client, name))
    ]

    assert gone == []


def test_an_old_import_path_resolves_to_the_same_object_as_the_public_export():
    for path in paths_of("0.1.0"):
        name = path.partition(":")[2]
        if name in {*gorilla.client.__all__, "Lock", "Session"}:
            assert pkgutil.resolve_name(path) is getattr(gorilla.client, name), path


def test_every_moved_import_path_resolves_to_its_new_target():
    for old, new in moved.MOVED.items():
        module, there = old.partition(":")[0], pkgutil.resolve_name(new)
        hint = f"{module} must end with keep_old_names(__name__)"
        assert "__getattr__" in vars(importlib.import_module(module)), hint
        if ":" in old:
            assert pkgutil.resolve_name(old) is there, old


def test_every_form_of_import_resolves_an_old_path_without_a_warning():
    run(
        "import gorilla.client as client\n"
        "assert client.making_blocking.Session is client.Session\n"
        "import gorilla.wire.looking\n"
        "assert gorilla.wire.looking.LinkBody is client.LinkBody\n"
        "from gorilla.wire import asking, bodies\n"
        "assert (asking.GroupBody, bodies.ReadyBody) == (client.GroupBody, client.ReadyBody)\n"
        "from gorilla.client.locks_blocking import *\n"
        "from gorilla.wire.bodies import *\n"
        "from gorilla.client.errands import *\n"
        "assert (Lock, ClusterBody) == (client.Lock, client.ClusterBody)\n"
        "assert LockBody is client.LockBody and Errands is client.core.cleanup.CleanupRunner\n"
        "assert 'HeldLock' in dir(client.locks_blocking)\n"
    )


def test_old_import_paths_require_no_additional_extras():
    run(
        "import sys\n"
        "sys.modules['aiohttp'] = None\n"
        "from gorilla.client.locks_blocking import Lock\n"
        "from gorilla.wire.membership import *\n"
        "assert ChangeReportBody\n"
        "try: import gorilla.client.client_async\n"
        "except ModuleNotFoundError as error: assert error.name == 'aiohttp'\n"
        "else: raise AssertionError\n"
    )


def test_current_import_paths_do_not_load_the_table_of_moved_names():
    run(
        "import sys\n"
        "before = set(sys.modules)\n"
        "import gorilla\n"
        "assert set(sys.modules) - before == {'gorilla'}\n"
        "from gorilla.client import *\n"
        "from gorilla.wire import audit\n"
        "import gorilla.cli.app\n"
        "assert 'gorilla.moved' not in sys.modules\n"
    )


def test_import_fails_plainly_after_the_files_of_the_package_were_removed():
    run(
        "import gorilla, gorilla.client\n"
        "gorilla.__path__[:] = gorilla.client.__path__[:] = []\n"
        "try: import gorilla.client.errors\n"
        "except ModuleNotFoundError as error: assert error.name == 'gorilla.client.errors'\n"
        "else: raise AssertionError\n"
        "assert not hasattr(gorilla.client, 'locks_blocking')\n"
    )


def test_a_pickle_of_the_first_release_loads():
    written = (
        b"\x80\x02cmsgspec._utils\nrebuild\nq\x00cgorilla.wire.bodies\nHealthBody\nq\x01"
        b"}q\x02X\x06\x00\x00\x00statusq\x03X\x02\x00\x00\x00okq\x04s\x86q\x05Rq\x06."
    )

    assert pickle.loads(written) == gorilla.client.HealthBody(status="ok")


def test_mock_patch_through_an_old_import_path_takes_effect_and_is_undone():
    requester, last_s = retry.Requester, retry.LAST_ATTEMPT_RESERVE_S_MAX

    with (
        mock.patch("gorilla.client.asking.Asker") as fake,
        mock.patch("gorilla.client.asking.LAST_S", -1),
        mock.patch("gorilla.client.locks_blocking.Lock.acquire") as acquire,
        mock.patch("gorilla.wire.bodies.ClusterBody") as body,
    ):
        assert (retry.Requester, retry.LAST_ATTEMPT_RESERVE_S_MAX) == (fake, -1)
        assert gorilla.client.Lock.acquire is acquire
        assert gorilla.wire.bodies.ClusterBody is body

    assert (retry.Requester, retry.LAST_ATTEMPT_RESERVE_S_MAX) == (requester, last_s)
    assert gorilla.wire.bodies.ClusterBody is gorilla.client.ClusterBody


def test_old_imports_work_after_a_module_becomes_a_package_or_a_package_moves():
    run(
        "from gorilla.moved import MOVED\n"
        "MOVED['gorilla.client.calls'] = 'gorilla.client.calls.history'\n"
        "MOVED['gorilla.bodies'] = 'gorilla.wire'\n"
        "MOVED['gorilla.bodies.nodes'] = 'gorilla.wire.cluster'\n"
        "from gorilla.client.calls import list_page, history\n"
        "assert list_page is history.list_page\n"
        "import gorilla.bodies.nodes, gorilla.wire\n"
        "assert gorilla.bodies.nodes.ClusterBody is gorilla.wire.cluster.ClusterBody\n"
        "assert 'nodes' not in vars(gorilla.wire)\n"
    )


@pytest.mark.parametrize("module", ["client", "wire", "wire.bodies", "client.asking"])
def test_unknown_attribute_or_submodule_raises_the_usual_error(module):
    name = f"gorilla.{module}"

    with pytest.raises(AttributeError, match=f"module '{name}' has no attribute 'nothing'"):
        _ = importlib.import_module(name).nothing
    with pytest.raises(ModuleNotFoundError, match=f"No module named '{name}.nothing'"):
        importlib.import_module(f"{name}.nothing")
