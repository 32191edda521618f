"""The Unix socket over which a command asks its ``gorilla run`` wrapper to save a checkpoint.

Only the wrapper has the lock's token, which each extension replaces. The socket has a name, because
programs close inherited descriptors when they start other programs. Every user can list that name,
so an address consists of a secret, a colon, and the name.
"""

import contextlib
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import msgspec

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.run.kernel import IS_LINUX
from gorilla.cli.run.processes import is_descendant
from gorilla.client.outer_holds import OUTER_HOLDS_MAX

RUN_SOCKETS_ENV_VARIABLE: Final = "GORILLA_RUN_SOCKETS"
"""The environment variable with a JSON object that maps each lock held by an enclosing ``gorilla
run`` to that run's socket address."""

CHECKPOINT_LOCK_VARIABLE: Final = "GORILLA_CHECKPOINT_LOCK"
"""The environment variable that names the lock in which the command's checkpoint is stored, if that
is not the lock of the innermost ``gorilla run``."""

MESSAGE_BYTES_MAX: Final = 256 * 1024
REQUEST_TIMEOUT_S: Final = 5.0
"""Timeout in seconds for receiving a request; other connections wait meanwhile."""
RESPONSE_TIMEOUT_S: Final = 120.0

_ABSTRACT_SOCKET_PREFIX: Final = "@"
"""Prefix of a Linux abstract socket name, which leaves no file behind after ``kill -9``."""
_PEER_CREDENTIALS: Final = struct.Struct("iII")  # process, user, group


class _SaveRequest(msgspec.Struct, frozen=True):
    resource: str
    checkpoint: msgspec.Raw
    secret: str


class _SaveResponse(msgspec.Struct, frozen=True):
    sentence: str = ""
    code: ExitCode = ExitCode.OK


def socket_addresses(environment: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the socket address for each lock that an enclosing ``gorilla run`` holds."""
    try:
        return msgspec.json.decode(
            environment.get(RUN_SOCKETS_ENV_VARIABLE, "{}"), type=dict[str, str]
        )
    except msgspec.MsgspecError:
        return {}  # the value is not one that gorilla run has set


def default_checkpoint_lock() -> str | None:
    """Return the lock whose checkpoint this program uses, or None outside ``gorilla run``."""
    return os.environ.get(CHECKPOINT_LOCK_VARIABLE) or os.environ.get("GORILLA_LOCK_RESOURCE")


# -- the command's side


def request_save(address: str, resource: str, checkpoint: msgspec.Raw) -> None:
    """Ask the wrapper at ``address`` to save a checkpoint, and wait until the cluster has it.

    Raises:
        CommandError: The checkpoint was not saved, or the outcome is unknown.

    """
    if not address:
        raise CommandError(
            "The checkpoint was not saved: gorilla run has no Unix socket.", ExitCode.IO
        )
    secret, _, name = address.partition(":")
    with socket.socket(socket.AF_UNIX) as wrapper:
        wrapper.settimeout(RESPONSE_TIMEOUT_S)
        try:
            wrapper.connect(_socket_address(name))
        except (ConnectionRefusedError, FileNotFoundError) as error:
            raise CommandError(
                f"The checkpoint was not saved: the run that held {resource!r} has ended. If this "
                "is a container of that run, use --pass-token and pass on GORILLA_LOCK_TOKEN "
                f"instead of {RUN_SOCKETS_ENV_VARIABLE}.",
                ExitCode.LOST,
            ) from error
        with contextlib.suppress(OSError):  # a refusal comes before the request is read
            wrapper.sendall(_encode_line(_SaveRequest(resource, checkpoint, secret)))
        try:
            response = msgspec.json.decode(_read_line(wrapper), type=_SaveResponse)
        except (OSError, msgspec.MsgspecError) as error:
            message = "The checkpoint may not be saved: gorilla run did not respond."
            raise CommandError(message, ExitCode.UNKNOWN) from error
    if response.code is not ExitCode.OK:
        raise CommandError(response.sentence, response.code)


def _encode_line(message: _SaveRequest | _SaveResponse) -> bytes:
    return msgspec.json.encode(message) + b"\n"


def _read_line(peer: socket.socket) -> bytes:
    with peer.makefile("rb") as file:
        return file.readline(MESSAGE_BYTES_MAX)


def _socket_address(name: str) -> str:
    return f"\0{name[1:]}" if name.startswith(_ABSTRACT_SOCKET_PREFIX) else name


# -- the wrapper's side

SaveCallback = Callable[[str, msgspec.Raw], object]
"""A callback that saves the checkpoint of a lock, and raises an exception on failure."""


@contextlib.contextmanager
def serve_checkpoint_saves(
    resources: Iterable[str], save_checkpoint: SaveCallback
) -> Iterator[dict[str, str]]:
    """Serve requests to save checkpoints; yield the environment variable with the address."""
    with contextlib.ExitStack() as stack:
        try:
            address = _listen(stack, save_checkpoint)
        except OSError:
            address = ""  # a sandbox may forbid sockets, and most commands save nothing
        own = dict.fromkeys(resources, address)
        outer = [one for one in socket_addresses().items() if one[0] not in own]
        yield {
            RUN_SOCKETS_ENV_VARIABLE: msgspec.json.encode(
                dict([*outer, *own.items()][-OUTER_HOLDS_MAX:])
            ).decode()
        }


def _listen(stack: contextlib.ExitStack, save_checkpoint: SaveCallback) -> str:
    if IS_LINUX:
        name = f"{_ABSTRACT_SOCKET_PREFIX}gorilla-{os.urandom(8).hex()}"
    else:
        import tempfile  # noqa: PLC0415 - slow to load

        name = f"{stack.enter_context(tempfile.TemporaryDirectory(prefix='gorilla-'))}/run"
    listener = stack.enter_context(socket.socket(socket.AF_UNIX))
    listener.bind(_socket_address(name))
    listener.listen(socket.SOMAXCONN)
    stack.callback(_interrupt_accept, listener)
    secret = os.urandom(16).hex()
    serve = threading.Thread(
        target=_serve, args=(listener, secret, save_checkpoint), name="gorilla-saves", daemon=True
    )
    serve.start()
    return f"{secret}:{name}"


def _interrupt_accept(listener: socket.socket) -> None:
    """Interrupt a blocked ``accept``, which closing the socket does not do on Linux."""
    with contextlib.suppress(OSError):
        listener.shutdown(socket.SHUT_RDWR)


def _serve(listener: socket.socket, secret: str, save_checkpoint: SaveCallback) -> None:
    while True:
        try:
            peer, _ = listener.accept()
        except OSError:
            return  # the run is over
        with peer, contextlib.suppress(OSError, msgspec.MsgspecError):
            peer.settimeout(REQUEST_TIMEOUT_S)
            peer.sendall(_encode_line(_handle_request(peer, secret, save_checkpoint)))


def _handle_request(
    peer: socket.socket, secret: str, save_checkpoint: SaveCallback
) -> _SaveResponse:
    from hmac import compare_digest  # noqa: PLC0415 - most commands save nothing

    if not _is_peer_trusted(peer):
        return _SaveResponse(
            "The checkpoint was not saved: that run is another user's.", ExitCode.DENIED
        )
    request = msgspec.json.decode(_read_line(peer), type=_SaveRequest)
    if not compare_digest(request.secret.encode(), secret.encode()):
        return _SaveResponse(
            f"The checkpoint was not saved: {RUN_SOCKETS_ENV_VARIABLE} is not that run's.",
            ExitCode.DENIED,
        )
    try:
        save_checkpoint(request.resource, request.checkpoint)
    except ValueError as error:
        return _SaveResponse(f"{str(error).rstrip('.')}.", ExitCode.USAGE)
    except Exception as error:  # the command reports it
        return _SaveResponse(*explain_error(error))
    return _SaveResponse()


def _is_peer_trusted(peer: socket.socket) -> bool:
    """Return whether the peer runs as this user or root, or is a descendant of this process."""
    if not IS_LINUX:
        return True  # only this user can enter the socket's directory
    found = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)  # type: ignore[attr-defined,unused-ignore]
    pid, user, _ = _PEER_CREDENTIALS.unpack(found)
    return user in {0, os.geteuid()} or is_descendant(pid, os.getpid())
