"""The locale that ``gorilla job run`` gives to a line."""

import pytest

from gorilla.cli.crontab.reading import surroundings
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from gorilla.cli.crontab.starting.rerun_line import _complete_surroundings


@pytest.mark.parametrize(("cron", "language"), [(Cron.DEBIAN, "de_DE.UTF-8"), (Cron.CRONIE, "C")])
def test_debians_locale_file_overrides_the_environment_file_but_not_the_crontab(
    cron, language, tmp_path, monkeypatch
):
    (tmp_path / "environment").write_text("LANG=C\n")
    (tmp_path / "locale").write_text('#LC_ALL=C\nLANG="de_DE.UTF-8"\nLC_TIME=de_DE.UTF-8\n')
    monkeypatch.setattr(surroundings, "PAM_ENVIRONMENT_FILE", str(tmp_path / "environment"))
    monkeypatch.setattr(surroundings, "_LOCALE_FILE", str(tmp_path / "locale"))
    [line] = parse_crontab(b"LC_TIME=C\n@daily job\n").jobs

    variables = _complete_surroundings(line, cron).environment

    assert [variables.get(name) for name in ("LANG", "LC_TIME", "LC_ALL")] == [language, "C", None]
