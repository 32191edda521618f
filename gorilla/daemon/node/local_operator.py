"""Local operator authentication: read access to a node's data directory grants all permissions.

Each node has a random key in its data directory. ``gorillad`` signs a credential with the key,
which shows that it runs on the same machine with the same file access. So an operator can always
create the first token, or recover when all tokens are lost. The key itself is never sent. A
credential is valid once, for a minute.
"""

import hmac
import secrets
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Final

from gorilla.consensus.disk import write_atomically
from gorilla.consensus.identity import OPERATOR_KEY_FILE
from gorilla.consensus.ports import Disk
from gorilla.service.access.authentication import VerifiedCredential
from gorilla.service.access.rights import ALL_PERMISSIONS, UnauthenticatedError

CREDENTIAL_VALID_MS: Final = 60_000
"""How far a credential's timestamp may be from the node's clock, in either direction."""

USED_CREDENTIALS_MAX: Final = 1_000
"""Maximum number of used credentials that are remembered to prevent replay."""

_CREDENTIAL_PREFIX: Final = "gorillad-"
_KEY_BYTES: Final = 32


def load_key(directory: Path) -> bytes | None:
    """Return the operator key of a data directory, or None if no node has created it yet.

    Raises:
        OSError: The key file can't be read.

    """
    try:
        return (directory / OPERATOR_KEY_FILE).read_bytes() or None
    except FileNotFoundError:
        return None


def sign_credential(key: bytes, wall_ms: int) -> str:
    message = f"{wall_ms}-{secrets.token_hex(16)}"
    return f"{_CREDENTIAL_PREFIX}{message}-{_signature(key, message)}"


class LocalOperatorVerifier:
    """A :class:`~gorilla.service.access.authentication.Verifier` of local operator credentials."""

    def __init__(self, node: str, disk: Disk, wall_ms: Callable[[], int]) -> None:
        """Accept credentials signed with the key on ``disk``, as the identity ``node:<name>``.

        Raises:
            OSError: The disk fails.

        """
        self._identity = f"node:{node}"
        self._disk = disk
        self._key = disk.read(OPERATOR_KEY_FILE) if OPERATOR_KEY_FILE in disk.names() else None
        self._wall_ms = wall_ms
        self._used: dict[str, int] = {}

    def ensure_key(self) -> None:
        """Generate the operator key if the data directory has none yet.

        Raises:
            OSError: The disk fails.

        """
        if not self._key:
            key = secrets.token_hex(_KEY_BYTES).encode()
            write_atomically(self._disk, OPERATOR_KEY_FILE, [key])
            self._key = key

    def accepts(self, credential: str) -> bool:
        return credential.startswith(_CREDENTIAL_PREFIX)

    async def verify(self, credential: str) -> VerifiedCredential:
        """Check a credential's signature and age, and return the operator's identity.

        Raises:
            UnauthenticatedError: The credential is invalid, expired or already used.

        """
        if not self._key:
            raise UnauthenticatedError("The node is starting for the first time. Retry soon.")
        message, _, signature = credential.removeprefix(_CREDENTIAL_PREFIX).rpartition("-")
        if not hmac.compare_digest(signature.encode(), _signature(self._key, message).encode()):
            raise UnauthenticatedError(
                "The credential does not match this node's key: it may be for another node."
            )
        now_ms, at_ms = self._wall_ms(), int(message.partition("-")[0])
        self._used = {
            one: ms for one, ms in self._used.items() if now_ms - ms <= CREDENTIAL_VALID_MS
        }
        if (
            abs(now_ms - at_ms) > CREDENTIAL_VALID_MS
            or message in self._used
            or len(self._used) >= USED_CREDENTIALS_MAX
        ):
            raise UnauthenticatedError("The credential has expired, or was used before.")
        self._used[message] = at_ms
        return VerifiedCredential(
            identity=self._identity, permissions=ALL_PERMISSIONS, is_single_use=True
        )


def _signature(key: bytes, message: str) -> str:
    return hmac.digest(key, f"gorillad local operator: {message}".encode(), sha256).hex()
