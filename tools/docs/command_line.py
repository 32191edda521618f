"""Writes the reference page of the command line from the commands themselves."""

from collections.abc import Iterator, Sequence
from typing import Final

import click

from gorilla.cli.app import root
from gorilla.cli.failures import Exit
from gorilla.cli.invocation import PROGRAM
from gorilla.cli.options import GLOBAL_OPTIONS, Verb
from tools.docs.commands import commands_of, options_of, paragraphs_of, usage_of
from tools.docs.markdown import fenced, in_one_line, page_of, table

HEAD: Final = """\
# The command line

Written from `gorilla/cli/` by `make docs`; change it there.

The [extra](../install.md) `cli` brings `gorilla`. Data goes to stdout, talk to stderr: what
`-o json` and `-o yaml` print is what the [API](api-problems.md) answers, in full. Tables are for
people: on a terminal they fit its width, in a pipe every row is one line.

## Where settings come from

What comes first wins, value by value: an option, the environment, the context, the default.
`gorilla context show` says what holds, and where each value comes from. Contexts are in
`~/.config/gorilla/config.toml` (below `XDG_CONFIG_HOME` when that is set; `GORILLA_CONFIG_FILE`
names another file):

```toml
current = "prod"

[contexts.prod]
endpoints = ["https://locks-1.example:4000", "https://locks-2.example:4000"]
token_file = "~/.config/gorilla/prod.token"   # or token = "…"
ca_file = "~/.config/gorilla/ca.pem"
# cert_file, key_file, deadline, output
```

The token and the private key of the `current` context are not used with endpoints that it does not
name; to use them there, name the context with `--context`.

## Lengths and points of time

A length (`SECONDS`) is `30`, `1.5`, `250ms`, `90s`, `5min`, `1h30m`, `3m 05s`, `2 hours`, `1:30:00`
or `PT5M`.

| a point of time (`TIME`) | |
| --- | --- |
| `2025-05-04T03:12:00`, `2025-05-04 3:12`, `yesterday 3:12` | then |
| `03:12`, `3:12 pm` | the latest that has been |
| `2h`, `2h ago` | so long ago |
| `2025-05-04`, `today`, `yesterday` | with `--at` the whole day, else its beginning |
| `1746328320`, `1746328320000` | seconds or milliseconds since 1970 |

It is in UTC, unless it says its distance: `03:12+01:00`. `gorilla history` tells which instants it
looked at, and what the clocks here showed then.

What may mean two things is refused, with what to write instead: `5M` (minutes or months), `1:30`,
`1,500`, `03/04/2025`.

## Global options

They stand before or after the command.

"""

CODES_TEXT: Final = """\
A command that `gorilla run` started ends it with its own code, or 128 + N when signal N ended it.
A failure is told in a sentence or two on stderr; `GORILLA_DEBUG=1` shows where it came from.
"""


def page() -> str:
    """Return ``docs/reference/cli.md``."""
    codes = ((str(int(code)), f"`{code.name}`", code.meaning) for code in Exit)
    context = click.Context(root, info_name=PROGRAM)
    sections = (block for below in commands_of(root, context) for block in _section(*below, 2))
    return page_of(
        [
            HEAD,
            _options(GLOBAL_OPTIONS),
            "## Exit codes",
            table(("code", "name", "meaning"), codes),
            CODES_TEXT,
            *sections,
        ]
    )


def _section(command: click.Command, context: click.Context, depth: int) -> Iterator[str]:
    yield f"{'#' * depth} {context.command_path}"
    for text, is_literal in paragraphs_of(command):
        yield text if is_literal else in_one_line(text)
    if isinstance(command, click.Group):
        for below in commands_of(command, context):
            yield from _section(*below, depth + 1)
        return
    yield fenced("text", f"{context.command_path} {usage_of(command, context)}")
    yield _options(command.params)
    yield in_one_line(command.epilog or "")
    if isinstance(command, Verb) and command.examples:
        yield fenced("console", *(f"$ {line}" for line in command.examples))


def _options(parameters: Sequence[click.Parameter]) -> str:
    rows = ((f"`{in_one_line(names)}`", meaning) for names, meaning in options_of(parameters))
    return table(("option", "meaning"), rows)
