"""What was probably meant by a command or an option that does not exist."""

from difflib import get_close_matches
from typing import Final

import click

_OTHER_NAMES: Final = {
    "--timeout": "--ttl --lease --expire --expires --expiry --duration",
    "--owner": "--holder --name --id",
    "--no-wait": "--nonblock --nb --no-block --try",
    "--endpoint": "--url --server --address --addr --host",
    "--output": "--json --yaml --format",
}
"""What other lock tools call our options."""

_LIKENESS: Final = 0.7


def unknown_option(name: str, context: click.Context) -> str:
    """Return the message for an option that the command of ``context`` lacks."""
    own = [one for given in context.command.get_params(context) for one in given.opts]
    meant = [one for one in own if name in _OTHER_NAMES.get(one, "").split()]
    # With their dashes, all short names are alike.
    long = [one[2:] for one in own if one.startswith("--")]
    alike = get_close_matches(name.lstrip("-"), long, cutoff=_LIKENESS)
    return _message(f"No such option {name!r}.", meant or [f"--{one}" for one in alike])


def unknown_noun(name: str, root: click.Group, context: click.Context) -> str | None:
    """Return the message for a verb that lacks its noun; None: no noun has such a verb."""
    meant = [
        f"{context.command_path} {noun} {name}"
        for noun in root.list_commands(context)
        if isinstance(found := root.get_command(context, noun), click.Group)
        and name in found.commands
    ]
    return _message(f"No such command {name!r}.", meant) if meant else None


def _message(fault: str, meant: list[str]) -> str:
    return f"{fault} Did you mean {' or '.join(map(repr, meant[:3]))}?" if meant else fault
