"""Writes the reference page of the command line from the commands themselves."""

from collections.abc import Iterator, Sequence
from typing import Final

import click

from gorilla.cli.app import root
from gorilla.cli.failures import ExitCode
from gorilla.cli.invocation import PROGRAM
from gorilla.cli.options import GLOBAL_OPTIONS, LeafCommand
from tools.docs.commands import commands_of, options_of, paragraphs_of, usage_of
from tools.docs.markdown import fenced, in_one_line, page_of, table

HEAD: Final = """\
# The command line

`make docs` generates this page from `gorilla/cli/`.

`gorilla` comes with the [extra](../install.md) `cli`. Data goes to stdout, messages to stderr.
`-o json` and `-o yaml` print the [API](openapi.md)'s full response. Tables fit the width of a
terminal; in a pipe, each row is one line.

## Where settings come from

Each setting comes from the first of these that has it: an option, the environment, the context,
the default. `gorilla context show` prints each value and its source. Contexts are stored in
`~/.config/gorilla/config.toml` (below `XDG_CONFIG_HOME` if that is set), or in the file that
`GORILLA_CONFIG_FILE` names:

```toml
current = "prod"

[contexts.prod]
endpoints = ["https://locks-1.example:4000", "https://locks-2.example:4000"]
token_file = "~/.config/gorilla/prod.token"   # or token = "…"
ca_file = "~/.config/gorilla/ca.pem"
# cert_file, key_file, deadline, output
```

The token and private key of the `current` context are used only with its own endpoints, unless you
select it explicitly with `--context`.

`gorilla` connects to its endpoints directly, and ignores `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY`
and `NO_PROXY` in upper or lower case. Only [webhooks](../howto/notifications.md) use a proxy.

## Durations and times

Write a duration (`SECONDS`) as `30`, `90s` or `1h30m`, and a time (`TIME`, in UTC) as
`2025-05-04T03:12:00`, `03:12` or `2h`. [Values](configuration.md#values) has all their forms, and
those of paths, tokens, prefixes and lists.

## Global options

They go before or after the subcommand.

"""

CODES_TEXT: Final = """\
`gorilla run` exits with its command's code, or with 128 + N if signal N killed the command.
Errors are one or two sentences on stderr; `GORILLA_DEBUG=1` adds the traceback.
"""


def page() -> str:
    """Return ``docs/reference/cli.md``."""
    codes = ((str(int(code)), f"`{code.name}`", code.meaning) for code in ExitCode)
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
    is_nested = context.parent is not context.find_root()
    if is_nested and root.get_command(context, str(context.info_name)) is command:
        yield f"An alias of [`{PROGRAM} {context.info_name}`](#{PROGRAM}-{context.info_name})."
        return
    for text, is_literal in paragraphs_of(command):
        yield text if is_literal else in_one_line(text)
    if isinstance(command, click.Group):
        for below in commands_of(command, context):
            yield from _section(*below, depth + 1)
        return
    yield fenced("text", f"{context.command_path} {usage_of(command, context)}")
    yield _options(command.params)
    yield in_one_line(command.epilog or "")
    if isinstance(command, LeafCommand) and command.examples:
        yield fenced("console", *(f"$ {line}" for line in command.examples))


def _options(parameters: Sequence[click.Parameter]) -> str:
    rows = ((f"`{in_one_line(names)}`", meaning) for names, meaning in options_of(parameters))
    return table(("option", "meaning"), rows)
