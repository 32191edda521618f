"""A suggested command means the same in every shell."""

import subprocess

import pytest

from gorilla.text.shell import shell_join, shell_quote
from tests.support import needs

WORDS = (
    "", "a b", "$(echo ran)", "`echo ran`", "it's", "a\\", "a\\\\b", "\\'; echo ran; '", '"', "!!",
    "=ls", "%self", "~", "#", "*", "[::1]", "{a,b}", "büro", "a\u200cb", "a\u202eb", "a\nb",
)  # fmt: skip


@pytest.mark.parametrize("shell", [*map(needs.case_for, ["bash", "zsh", "fish"])])
def test_every_shell_parses_a_quoted_word_back_to_the_original_text(shell, tmp_path):
    done = subprocess.run(
        [needs.program(shell), "-c", shell_join("printf", "%s\\0", *WORDS)],
        capture_output=True,
        env={"HOME": str(tmp_path), "LC_ALL": "C.UTF-8", "PATH": "/usr/bin:/bin"},
        check=True,
    )

    assert done.stdout.decode().split("\0") == [*WORDS, ""]


def test_plain_words_are_not_quoted_and_invisible_characters_are_escaped():
    assert shell_join("--may", "lock:deploy/", "a b") == "--may lock:deploy/ 'a b'"
    assert shell_quote("a\u200cb").isprintable()
