"""What each cron daemon gives to the shell, modelled without the product's parser."""

import re
import subprocess
from pathlib import Path

CRONS = ("debian", "cronie", "busybox", "supercronic")

_RECORDER = "gorilla() { printf '%s\\0' \"$@\"; }; PATH=/nonexistent; "


def read_command(command: str, cron: str) -> tuple[str, str]:
    """Return the shell's text and input for the command of a crontab line."""
    if cron in {"busybox", "supercronic"}:
        return (command.split("#", maxsplit=1)[0] if cron == "busybox" else command), ""
    text, characters = "", iter(command)
    for character in characters:
        if character == "%":
            break
        following = next(characters, "") if character == "\\" else ""
        is_dropped = following == "%" or (following == "\\" and cron == "debian")
        text += following if is_dropped else character + following
    given, is_escaped = "", False
    for character in characters:
        if is_escaped and character != "%":
            given += "\\"
        if character != "\\":
            given += "\n" if character == "%" and not is_escaped else character
        is_escaped = character == "\\"
    return text, given + "\\" * is_escaped


def record_arguments(text: str, directory: Path) -> list[str]:
    """Run ``text`` in a real shell, in which ``gorilla`` only prints its arguments."""
    done = subprocess.run(
        ["/bin/sh", "-c", _RECORDER + text], cwd=directory, capture_output=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, b""), text
    return done.stdout.decode(errors="surrogateescape").split("\0")[:-1]


def is_valid_shell(text: str) -> bool:
    parsed = subprocess.run(["/bin/sh", "-nc", f":\n{text}"], capture_output=True, check=False)
    return parsed.returncode == 0


def assert_same_meaning(original: str, converted: str, cron: str, directory: Path) -> None:
    """Check that the shell gets the same input and, apart from a comment, the same text."""
    (text, given), (outer, still_given) = (read_command(x, cron) for x in (original, converted))
    subcommand, _name, *options, dash_c, inner = record_arguments(outer, directory)

    assert (subcommand, dash_c) == ("cron", "-c"), converted
    assert options in ([], ["--wait-all"])
    assert still_given == given
    assert text.startswith(inner)
    blanks, comment, _ = text[len(inner) :].partition("#")
    assert not blanks.strip(" \t")
    assert not (blanks and re.search(r"(?<!\\)(\\\\)*\\$", inner)), "an escaped blank is lost"
    if comment:
        assert is_valid_shell(text) == is_valid_shell(inner) == is_valid_shell(f"{inner}{blanks}#(")
