"""The installer finds the node on its own machine."""

import contextlib

import pytest

from installer.checks import check_address
from installer.console import InstallError
from installer.settings import Cluster


@pytest.mark.parametrize(
    ("bind", "expected"),
    [
        ("", "n1.example:4000"),
        ("*:4001", "127.0.0.1:4001"),
        ("0.0.0.0:4001", "127.0.0.1:4001"),
        ("[::]:4001", "[::1]:4001"),
        (" [0::0]:4001 ", "[::1]:4001"),
        ("[fd00::]:4001", "[fd00::]:4001"),
    ],
)
def test_wildcard_bind_address_is_reached_through_loopback(tmp_path, bind, expected):
    member = f'[[member]]\nname = "n1"\nhttp = "n1.example:4000"\nbind_http = "{bind}"\n'
    (tmp_path / "cluster.toml").write_text(member)

    assert Cluster("n1", tmp_path).local_address == expected


@pytest.mark.parametrize(
    ("bind", "other", "is_refused"),
    [("", "192.0.2.2", True), ("*:4000", "192.0.2.2", False), ("", "[::1]", False)],
)
def test_a_node_that_other_machines_could_not_reach_is_refused(tmp_path, bind, other, is_refused):
    (tmp_path / "cluster.toml").write_text(
        f'[[member]]\nname = "n1"\nhttp = "localhost:4000"\nbind_http = "{bind}"\n'
        f'[[member]]\nname = "n2"\nhttp = "{other}:4001"\n'
    )
    refused = pytest.raises(InstallError, match="localhost is a loopback address")

    with refused if is_refused else contextlib.nullcontext():
        check_address(Cluster("n1", tmp_path))
