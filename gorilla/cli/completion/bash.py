"""Completion in bash, also for names with spaces, colons or stars."""

import os
import shlex
from typing import Final

from click.shell_completion import BashComplete, CompletionItem, add_completion_class
from typing_extensions import override

LINE_VARIABLE: Final = "GORILLA_COMPLETED_LINE"
BREAKS_VARIABLE: Final = "GORILLA_COMPLETED_BREAKS"

_SPECIAL: Final = {"": frozenset(), "'": frozenset("'"), '"': frozenset('"$`\\!')}
"""What bash would act on after each open quote. Names with these are not offered there: readline
drops and adds quotes around what it inserts, so escapes are not safe."""

# bash replaces only the text after the last word break, so the text before it is not repeated.
# Inserted text is quoted here, unless a quote is open.
SCRIPT: Final = """\
%(complete_func)s() {
    local line value
    COMPREPLY=()
    while IFS= read -r line; do
        value=${line#*,}
        case ${line%%%%,*} in
            dir) compopt -o dirnames ;;
            file) compopt -o default ;;
            quoted) COMPREPLY+=("$value") ;;
            plain)
                printf -v value %%q "$value"
                COMPREPLY+=("$value") ;;
        esac
    done < <(GORILLA_COMPLETED_LINE="${COMP_LINE:0:COMP_POINT}" \\
        GORILLA_COMPLETED_BREAKS="$COMP_WORDBREAKS" \\
        %(complete_var)s=bash_complete "$1" 2>/dev/null)
}
complete -o nosort -F %(complete_func)s %(prog_name)s
"""


class Bash(BashComplete):
    """Parses the line itself, because bash splits it differently."""

    source_template = SCRIPT

    @override
    def source(self) -> str:
        """Return the script, which works in any bash of the last ten years."""
        return self.source_template % self.source_vars()

    @override
    def get_completion_args(self) -> tuple[list[str], str]:
        words = split(os.environ.get(LINE_VARIABLE, ""))
        return words[1:-1], words[-1]

    @override
    def format_completion(self, item: CompletionItem) -> str:
        line = os.environ.get(LINE_VARIABLE, "")
        incomplete = split(line)[-1]
        quote = open_quote(line)
        breaks = set(os.environ.get(BREAKS_VARIABLE, "")) - set(" \t\n\"'")
        # Nothing is split within quotes.
        places = [] if quote else [n for n, one in enumerate(incomplete) if one in breaks]
        value = str(item.value)
        if item.type == "plain" and not _SPECIAL[quote].isdisjoint(value):
            return ""
        if places and value.startswith(incomplete):
            value = value[places[-1] + 1 :]
        return f"{'quoted' if quote and item.type == 'plain' else item.type},{value}"


def split(line: str) -> list[str]:
    """Return the words of an unfinished line; the last one may be incomplete."""
    lexer = shlex.shlex(line, posix=True, punctuation_chars=False)
    lexer.whitespace_split = True
    lexer.commenters = ""
    words: list[str] = []
    try:
        words += lexer
    except ValueError:
        # A quote is open, or the line ends with a backslash.
        return [*words, lexer.token]
    is_new = not line or (line[-1].isspace() and not line.endswith("\\ "))
    return [*words, ""] if is_new or not words else words


def open_quote(line: str) -> str:
    """Return the quote that is open at the end of a line, or an empty string."""
    found = ""
    is_escaped = False
    for one in line:
        if is_escaped:
            is_escaped = False
        elif one == "\\" and found != "'":
            is_escaped = True
        elif one == found:
            found = ""
        elif one in "\"'" and not found:
            found = one
    return found


add_completion_class(Bash)
