"""Completion splits an unfinished line as the shell would."""

import shlex

import pytest
from click.shell_completion import CompletionItem
from hypothesis import given, strategies as st

from gorilla.cli.app import root
from gorilla.cli.completion import (
    FISH_WORDS_ENV_VARIABLE,
    FishCompleter,
    find_open_quote,
    split_partial_line,
    unquote_fish_word,
)


@pytest.mark.parametrize(
    ("line", "words", "quote"),
    [
        ("gorilla ", ["gorilla", ""], ""),
        ("gorilla lo", ["gorilla", "lo"], ""),
        ("gorilla lock show a\\ ", ["gorilla", "lock", "show", "a "], ""),
        ("gorilla lock show a\\ b ", ["gorilla", "lock", "show", "a b", ""], ""),
        ("gorilla lock show 'a b", ["gorilla", "lock", "show", "a b"], "'"),
        ("gorilla lock show \"it's a", ["gorilla", "lock", "show", "it's a"], '"'),
        ("gorilla lock show 'done' x:y", ["gorilla", "lock", "show", "done", "x:y"], ""),
        ("gorilla 'a\\' b", ["gorilla", "a\\", "b"], ""),
        ("", [""], ""),
    ],
)
def test_unfinished_line_is_split_into_words_and_its_open_quote_is_found(line, words, quote):
    assert split_partial_line(line) == words
    assert find_open_quote(line) == quote


@given(st.lists(st.text("ab \"'\\:*#$é", min_size=1, max_size=6), min_size=1, max_size=4))
def test_shell_quoted_words_are_split_back_unchanged(words):
    line = shlex.join(words)

    assert split_partial_line(f"{line} ") == [*words, ""]
    assert find_open_quote(line) == ""


@pytest.mark.parametrize(
    ("word", "plain"),
    [
        ("", ""),
        ("lo", "lo"),
        (r"a\ b", "a b"),
        ("a\\", "a"),
        ("'a b", "a b"),
        (r"'it\'s \n", r"it's \n"),
        (r'"\$HOME \"', '$HOME "'),
        (r'"\n', r"\n"),
        ("'a'b\"c\"", "abc"),
        (r"q\'uote", "q'uote"),
    ],
)
def test_fish_word_is_unquoted_as_fish_does(word, plain):
    assert unquote_fish_word(word) == plain


def test_fish_completion_of_an_option_value_includes_the_option_name(monkeypatch):
    shell = FishCompleter(root, {}, "gorilla", "_GORILLA_COMPLETE")

    monkeypatch.setenv(FISH_WORDS_ENV_VARIABLE, "gorilla\x1f--output=ya")
    assert shell.format_completion(CompletionItem("yaml")) == "plain\t--output=yaml"
    monkeypatch.setenv(FISH_WORDS_ENV_VARIABLE, "gorilla\x1flock\x1fshow\x1fa=")
    assert shell.format_completion(CompletionItem("a=b", help="x\ny")) == "plain\ta=b\tx y"
