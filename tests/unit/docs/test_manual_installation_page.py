"""The manual installation creates everything that the systemd unit needs."""

import re
from pathlib import Path

import pytest

from tests.support.tree import ROOT

PAGE = (ROOT / "docs" / "operations" / "manual-installation.md").read_text(encoding="utf-8")
UNIT = (ROOT / "deploy" / "gorillad.service").read_text(encoding="utf-8")


def read_unit_values(key: str) -> list[str]:
    return re.findall(rf"(?m)^{key}=(.+)$", UNIT)


def steps() -> str:
    return "".join(re.findall(r"(?ms)^```sh\n(.*?)^```", PAGE)).replace("\\\n", " ")


def test_install_steps_create_the_user_and_group_of_the_systemd_unit():
    [user], [group] = read_unit_values("User"), read_unit_values("Group")

    assert user == group
    assert re.search(rf"(?m)^useradd --system --user-group .* {user}$", steps())


@pytest.mark.parametrize("path", sorted(set(re.findall(r"(?m)^\w+=.*?(/etc/\S+)", UNIT))))
def test_install_steps_make_config_files_readable_by_the_systemd_units_group(path: str):
    [group] = read_unit_values("Group")

    assert f"install -d -m 0750 -g {group} {Path(path).parent}\n" in steps()
    assert f"install -m 0640 -g {group} /dev/null {path}\n" in steps()


def test_install_steps_match_the_program_path_and_data_directory_of_the_systemd_unit():
    for command in (*read_unit_values("ExecStartPre"), *read_unit_values("ExecStart")):
        place = command.split()[0].removesuffix("/bin/gorillad")
        assert f" -m venv {place}\n" in steps()
    [directory] = read_unit_values("WorkingDirectory")
    assert directory == f"/var/lib/{read_unit_values('StateDirectory')[0]}"
    assert f"GORILLA_NODE_DATA_DIR={directory}\n" in PAGE
