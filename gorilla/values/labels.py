"""Detects labels and lock names that are probably not what the user meant.

Any text is a valid label or name, and trimming or splitting one would make machines of different
releases disagree. So nothing is corrected here: each function returns a sentence for a warning.
"""

import re
from typing import Final

from gorilla.text.unicode import trim_whitespace

# The patterns are compiled on use: most programs have no label.
_UNEXPANDED_VARIABLE_PATTERN: Final = (
    r"\$[({]|(?<!\w)\$[A-Za-z_]|`.+`|\{\{|%Y|%F(?![0-9A-Fa-f])|\A%[A-Z_]{3,}%"
)
_PERIOD_PATTERN: Final = (
    # Allow only a few digits and a unit, so that the commit id 123456d is not taken for a period.
    r"(?i)(?:[1-9][0-9]{0,2} ?(?:[smhdw]|(?:sec|second|min|minute|hour|day|week|month)s?))"
    r"|@?(?:hour|dai|night|week|month|year)ly|hour|day|today|week|month"
    r"|(?=.*\*)(?:[0-9*][0-9*/,-]* +){2}\S+(?: +\S+){2,3}"
)
_SHELL_GLOB_PATTERN: Final = (
    r"\*\Z|(?:\A|/)\*|(?<![${])\{[^{}\"':]*(?:\.\.|,)[^{}\"':]*\}|\[\w-\w\]"
)


def find_label_warning(text: str) -> str | None:
    """Return a warning, with the remedy, if a label is probably a mistake; otherwise None."""
    if re.search(_UNEXPANDED_VARIABLE_PATTERN, text):
        return (
            f"the label {text!r} has a variable or a command that nothing has expanded, so it is "
            "the same each time, and the work runs only once. Pass its value, or state a schedule"
        )
    if re.fullmatch(_PERIOD_PATTERN, text):
        return (
            f"the label {text!r} looks like a period, but a label is done for good, so the work "
            "runs only once. To repeat the work, state a schedule or a period instead"
        )
    if text != trim_whitespace(text) or any(map(_is_invisible, text)):
        return (
            f"the label {text!a} has white space at an end or an invisible character, so it "
            "differs from the label that it looks like, and the work may run again. Remove that "
            "character"
        )
    return None


def _is_invisible(character: str) -> bool:
    # Persian text and emoji need the zero-width joiners.
    return not character.isprintable() and character not in "\u200c\u200d"


def is_glob(text: str) -> bool:
    """Return whether a lock name is written like a shell's pattern: ``gpu/*``, ``gpu/{1..3}``."""
    return re.search(_SHELL_GLOB_PATTERN, text) is not None


def find_lock_name_warning(text: str) -> str | None:
    """Return a warning, with the remedy, if a name in a list of locks is probably a mistake."""
    if re.search(_UNEXPANDED_VARIABLE_PATTERN, text):
        return (
            f"the lock name {text!r} has a variable or a command that nothing has expanded. Pass "
            "its value"
        )
    # The parts of a distinguished name, cn=a,dc=b, belong together.
    is_list = re.search(r"\S[,;\s]+\S", text) and "=" not in text
    if is_glob(text) or is_list:
        return (
            f"{text!r} is the name of one lock, not a {'pattern' if is_glob(text) else 'list'}, "
            "so it excludes no holder of another name. Name each lock separately"
        )
    return None
