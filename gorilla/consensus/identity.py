"""The permanent identity of a data directory: ``identity.json``.

Votes and acknowledgements are commitments of the disk that stores them, not of an address. So each
data directory has its own id, generated before the first contact with another node, and that id
identifies the member.
"""

import uuid
import zlib
from collections.abc import Collection
from typing import Final

import msgspec

from gorilla.consensus.disk import PARTIAL_FILE_SUFFIX, write_atomically
from gorilla.consensus.ports import Disk, ReadableDisk
from gorilla.consensus.remedies import NEWER_RELEASE_ADVICE, REPLACE_MEMBER_ADVICE
from gorilla.service.ports import Member

IDENTITY_FILE: Final = "identity.json"
REVERSION_FILE: Final = "reversion.json"
OPERATOR_KEY_FILE: Final = "operator.key"
"""The local operator's credential: ``gorillad`` uses it to show that it can read the directory."""
GENESIS_FILE: Final = "genesis.snap"
FORMAT_VERSION: Final = 1

_FILES_ALLOWED_WITHOUT_IDENTITY: Final = frozenset(
    {
        GENESIS_FILE,
        GENESIS_FILE + PARTIAL_FILE_SUFFIX,
        IDENTITY_FILE + PARTIAL_FILE_SUFFIX,
        OPERATOR_KEY_FILE,
        OPERATOR_KEY_FILE + PARTIAL_FILE_SUFFIX,
    }
)


class IdentityError(Exception):
    """The data directory can't be used in its current state; the message says what to do.

    Attributes:
        problem: What is wrong.
        remedy: What the operator should do; empty if ``problem`` already says so.
    """

    def __init__(self, problem: str, remedy: str = "") -> None:
        super().__init__(f"{problem}. {remedy}" if remedy else problem)
        self.problem = problem
        self.remedy = remedy


class GenesisRef(msgspec.Struct, frozen=True, kw_only=True):
    """Size and digest of the restored snapshot that was the cluster's initial state."""

    size: int
    """File size in bytes."""
    sha256: str
    """SHA-256 digest of the file, in hexadecimal."""


class DirectoryIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The identity of one data directory. A field that is set never changes afterwards."""

    node_id: str
    """The member id: random, in hexadecimal."""
    name: str
    promised_to: str | None = None
    """Node id of the only coordinator that may form a cluster with this node."""
    cluster_id: str | None = None
    members: tuple[Member, ...] = ()
    """The cluster's initial voters, coordinator first; empty before formation. For a node that
    joined later: the voters at the time of the invitation, excluding the node itself."""
    genesis: GenesisRef | None = None
    joining: bool = False
    """Whether the node was invited to an existing cluster. It does not campaign until its log lists
    it as a member."""
    level: int | None = None
    """The highest feature level that all initial voters supported at formation; None if the node
    joined later, or if an earlier release formed the cluster."""

    @property
    def formed(self) -> bool:
        """Whether the data directory belongs to a cluster."""
        return self.cluster_id is not None


class _IdentityFile(msgspec.Struct, frozen=True, kw_only=True):
    format: int
    crc32: int = 0
    identity: msgspec.Raw = msgspec.Raw()


def load_or_create(disk: Disk, name: str, ignored_files: Collection[str] = ()) -> DirectoryIdentity:
    """Load the identity of a data directory, or durably create one if the directory is empty.

    Args:
        disk: The data directory.
        name: The configured name of this node.
        ignored_files: Names of files that an empty directory may hold (a lock file, say).

    Raises:
        IdentityError: The identity is unreadable, belongs to a node with another name, or is
            missing although the directory holds other files.
        OSError: A disk operation failed.

    """
    names = disk.names()
    if IDENTITY_FILE in names:
        identity = load(disk)
        _require_matching_node_name(identity, name)
        return identity
    others = sorted(set(names) - _FILES_ALLOWED_WITHOUT_IDENTITY - set(ignored_files))
    if others:
        raise IdentityError(
            f"the data directory has no {IDENTITY_FILE} but other files ({', '.join(others[:5])}): "
            "it has lost its identity, so it may also have forgotten its votes. Bring back the "
            f"whole directory; if it is lost, {REPLACE_MEMBER_ADVICE}"
        )
    identity = DirectoryIdentity(node_id=uuid.uuid4().hex, name=name)
    save(disk, identity)
    return identity


def load(disk: ReadableDisk) -> DirectoryIdentity:
    """Read the data directory's identity from ``identity.json``.

    Raises:
        IdentityError: The file is damaged or has an unknown format.
        OSError: A disk operation failed.

    """
    try:
        file = msgspec.json.decode(disk.read(IDENTITY_FILE), type=_IdentityFile)
    except (msgspec.MsgspecError, ValueError) as error:
        raise _unreadable_identity_error(str(error)) from error
    if file.format != FORMAT_VERSION:
        raise IdentityError(
            f"{IDENTITY_FILE} has format {file.format}, but this version of Gorilla reads format "
            f"{FORMAT_VERSION}",
            NEWER_RELEASE_ADVICE,
        )
    if zlib.crc32(file.identity) != file.crc32:
        raise _unreadable_identity_error("its checksum does not match")
    try:
        return msgspec.json.decode(file.identity, type=DirectoryIdentity)
    except (msgspec.MsgspecError, ValueError) as error:
        raise _unreadable_identity_error(str(error)) from error


def save(disk: Disk, identity: DirectoryIdentity) -> None:
    """Write ``identity`` atomically and durably: a crash leaves the old or the new version.

    Raises:
        IdentityError: A field that was already set would change.
        OSError: A disk operation failed. The file's contents are unknown, and the node must stop.

    """
    if IDENTITY_FILE in disk.names():
        _require_fixed_fields_unchanged(load(disk), identity)
    body = msgspec.json.encode(identity)
    file = _IdentityFile(format=FORMAT_VERSION, crc32=zlib.crc32(body), identity=msgspec.Raw(body))
    write_atomically(disk, IDENTITY_FILE, [msgspec.json.encode(file) + b"\n"])


def _require_matching_node_name(identity: DirectoryIdentity, name: str) -> None:
    if identity.name != name:
        raise IdentityError(
            f"this data directory belongs to node {identity.name}, but this node is configured as "
            f"{name}: correct the node's name or its data directory"
        )


def _require_fixed_fields_unchanged(old: DirectoryIdentity, new: DirectoryIdentity) -> None:
    fixed = [
        field
        for field in new.__struct_fields__
        if getattr(old, field) not in (None, (), False, getattr(new, field))
    ]
    if old.formed and new.joining and not old.joining:
        fixed.append("joining")
    if old.formed and old.genesis != new.genesis:
        fixed.append("genesis")
    if fixed:
        raise IdentityError(f"{', '.join(fixed)} of a data directory can't be changed")


def _unreadable_identity_error(why: str) -> IdentityError:
    return IdentityError(
        f"{IDENTITY_FILE} can't be read: {why}",
        "Bring it back from a copy of this same directory; if there is none, "
        f"{REPLACE_MEMBER_ADVICE}",
    )
