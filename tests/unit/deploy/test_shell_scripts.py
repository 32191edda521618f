"""The lint finds shell scripts by their name or their first line."""

import pytest

from tools import shell_scripts


@pytest.mark.needs("shellcheck")
@pytest.mark.parametrize(
    ("name", "first_line"),
    [("deploy/install/new.sh", "# shellcheck shell=sh"), (".ci/run", "#!/usr/bin/env bash")],
)
def test_a_syntax_error_in_a_script_fails_the_lint(tmp_path, name, first_line):
    script = tmp_path / name
    script.parent.mkdir(parents=True)
    script.with_name("program").write_text("#!/usr/bin/env python3\nprint(1)\n")

    script.write_text(f"{first_line}\nif true; then :; fi\n")
    assert shell_scripts.main(tmp_path) == 0
    script.write_text(f"{first_line}\nif true; then :\n")
    assert shell_scripts.main(tmp_path) == 1
