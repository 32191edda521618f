"""The directory of ``gorillad init``, which is read, changed in memory, and then saved.

The operator may edit ``cluster.toml``, ``cluster.secret*`` and ``ca.pem`` at the top level, and
each machine folder's ``env``, certificate, token and added files. The other files are generated,
and their digests are recorded, so that a manual edit is detected instead of overwritten.
"""

import json
import os
import re
import secrets
import shutil
import tempfile
from collections.abc import Collection, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from gorilla.config import (
    ClusterConfig,
    ConfigError,
    MemberConfig,
    Secret,
    load_config,
    read_env_file,
)
from gorilla.daemon.commands.init.members import format_member_table
from gorilla.daemon.commands.private_files import PUBLIC_FILE_MODE, write_private_files
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.service.access.tokens import new_token

INSTALL_DIRECTORY: Final = "/etc/gorilla"
"""Where the files are installed on each machine."""

CLIENT_FOLDER: Final = "_client"
"""The folder for machines that only run jobs. No member's name can begin with an underscore."""

_PREVIOUS_FOLDER: Final = "_previous"
"""The wheels that the machines' folders had earlier."""

WHEELHOUSE_FOLDER: Final = "wheelhouse"
WHEELHOUSE_RECORD: Final = f"{WHEELHOUSE_FOLDER}/wheelhouse.json"

SECRET_BYTES: Final = 32
STORED_BYTES_MAX: Final = 32 << 20
"""Maximum size of a file that is held in memory; Gorilla's wheel is the largest."""

_FIRST_UNIT_DIGEST: Final = "184afb331a0eabe9575bf9430c366e9e75205ba23fa22b9a560b0f9eb1fd6162"
"""The digest of the unit of 0.3.0, a release that recorded no digests."""
_DIGESTS_FILE: Final = "generated.json"
_SHARED_FILE_PATTERN: Final = re.compile(r"cluster\.toml|cluster\.secret(\.previous)?")
_ENV_TEMPLATE: Final = b"GORILLA_NODE=\nGORILLA_NODE_DATA_DIR=/var/lib/gorilla\n"

_CONFIG_TEMPLATE: Final = """\
# The same on every machine: edit it in the directory of gorillad init, and refresh that.
# gorillad example-config shows every setting.
[cluster]
name = "{name}"
secret_file = "{installed}/cluster.secret"

{members}[access]
mode = "enforce"

# The first operator token. Create others with it (gorilla token create), then remove this table.
[[access.token]]
name = "first-operator"
sha256 = "{digest}"
may = ["look", "lock", "break", "operate"]

[tls]
cert_file = "{installed}/node.pem"
key_file = "{installed}/node.key"
client_ca_file = "{installed}/ca.pem"
peer_ca_file = "{installed}/ca.pem"
required = true
"""


class ClusterDirectory:
    """The in-memory contents of a cluster directory.

    Attributes:
        path: The directory on disk, which may not exist yet.
        files: The content of each file that is not generated, by its path in the directory.

    """

    def __init__(self, path: Path, stored: Mapping[str, bytes]) -> None:
        self.path = path
        self._stored = stored
        try:
            self._digests: dict[str, str] = dict(json.loads(stored.get(_DIGESTS_FILE, b"{}")))
        except (ValueError, TypeError) as error:
            raise CommandError(f"{path / _DIGESTS_FILE} is damaged: delete it") from error
        self.files = {name: data for name, data in stored.items() if name not in self._digests}

    @classmethod
    def create(cls, path: Path, name: str, members: Sequence[MemberConfig]) -> "ClusterDirectory":
        """Return an unsaved directory with a new cluster's configuration, secret and token."""
        if path.exists():
            raise CommandError(
                f"{path} exists already: name another one with --directory, or update it with "
                "--refresh instead of the members"
            )
        directory, token = cls(path, {}), new_token()
        text = _CONFIG_TEMPLATE.format(
            name=name,
            installed=INSTALL_DIRECTORY,
            members="".join(map(format_member_table, members)),
            digest=sha256(token.encode()).hexdigest(),
        )
        directory.files = {
            "cluster.toml": text.encode(),
            "cluster.secret": f"{secrets.token_hex(SECRET_BYTES)}\n".encode(),
            "operator.token": f"{token}\n".encode(),
        }
        for member in members:
            directory.files[f"{member.name}/env"] = _ENV_TEMPLATE
            directory.set_variable(member.name, "GORILLA_NODE", member.name)
        return directory

    @classmethod
    def load(cls, path: Path) -> "ClusterDirectory":
        """Load a directory that this or an earlier release created."""
        if not (path / "ca.pem").is_file() or not any(path.glob("*/env")):
            raise CommandError(
                f"{path} is not from gorillad init: name the right --directory. If it is "
                "lost, see docs/operations/production.md#recover-a-lost-cluster-directory"
            )
        found = sorted(file for pattern in ("[!.]*", "[!.]*/[!.]*") for file in path.glob(pattern))
        stored = {}
        for file in filter(Path.is_file, found):
            is_of_member = (file.parent / "env").exists() and file.parent != path
            if file.parent == path / WHEELHOUSE_FOLDER and not is_of_member:
                continue
            if file.stat().st_size <= STORED_BYTES_MAX:
                stored[str(file.relative_to(path))] = file.read_bytes()
            elif is_of_member or file.parent == path / CLIENT_FOLDER:
                raise CommandError(f"{file} is too large for a machine's folder: move it away")
        directory = cls(path, stored)
        if _DIGESTS_FILE not in stored:
            directory._move_shared_files_to_top()
        return directory

    def _move_shared_files_to_top(self) -> None:
        """Move the shared files to the top level.

        Only the folders have them if the directory is from 0.3.0, or was recovered from the nodes.
        """
        for name, content in self._stored.items():
            folder, _, file = name.rpartition("/")
            if folder not in self.folders or not (
                _SHARED_FILE_PATTERN.fullmatch(file) or file == "ca.pem"
            ):
                continue
            if self.files.setdefault(file, content) != content:
                raise CommandError(
                    f"{self.path / name} differs from the other copies. Move the right one to "
                    f"{self.path / file}, and delete those in the folders"
                )
            self._digests[name] = sha256(self.files.pop(name)).hexdigest()

    @property
    def folders(self) -> list[str]:
        """The names of the machines' folders."""
        return [name.removesuffix("/env") for name in self.files if name.endswith("/env")]

    def folder(self, name: str, generated: Mapping[str, bytes] | None = None) -> dict[str, bytes]:
        """Return the files of a folder that are not generated, and its part of ``generated``."""
        files = {**self.files, **(generated or {})}
        inside = (path for path in files if path.startswith(f"{name}/"))
        return {path.removeprefix(f"{name}/"): files[path] for path in inside}

    def shared_files(self) -> dict[str, bytes]:
        """Return the operator-edited files that are copied into every folder."""
        return {
            name: data for name, data in self.files.items() if _SHARED_FILE_PATTERN.fullmatch(name)
        }

    @property
    def wheel(self) -> Path | None:
        """The wheel in the machines' folders, or None for a directory that 0.3.0 created."""
        names = (name for name in self._digests if name.endswith(".whl") and name in self._stored)
        return next((self.path / name for name in names), None)

    def retain_replaced_wheel(self, generated_files: Mapping[str, bytes]) -> Path | None:
        """Retain a copy of the folders' wheel if it is being replaced; return the copy's path.

        A rollback needs that wheel, and the folders may have the only copies.
        """
        if self.wheel is None:
            return None
        content = self._stored[str(self.wheel.relative_to(self.path))]
        if content == generated_files.get(f"{CLIENT_FOLDER}/{self.wheel.name}"):
            return None
        copy = f"{_PREVIOUS_FOLDER}/{self.wheel.name}"
        self.files[copy] = content
        return self.path / copy

    def set_variable(self, member: str, name: str, value: str) -> None:
        """Set a variable in a member's ``env``; the value must need no quotes."""
        line = f"{name}={value}".encode()
        text = b"\n".join(self.files[f"{member}/env"].splitlines()).rstrip(b"\n")
        text, count = re.subn(rf"(?m)^[ \t]*{name}[ \t]*=.*".encode(), lambda _: line, text)
        self.files[f"{member}/env"] = text + (b"\n" if count else b"\n" + line + b"\n")

    def read_config(self, member: str, *, is_new: bool = False) -> ClusterConfig:
        """Load the configuration as a member would, to find errors before installation."""
        with tempfile.TemporaryDirectory() as place:
            files = self.folder(member) | self.shared_files()
            for name in files.keys() & {"cluster.toml", "env"}:
                files[name] = files[name].replace(INSTALL_DIRECTORY.encode(), os.fsencode(place))
            write_private_files(Path(place), files)
            try:
                variables = read_env_file(Path(place, "env"))
                config = load_config(Path(place, "cluster.toml"), variables, is_new=is_new)
            except ConfigError as error:
                problems = "; ".join(map(str, error.problems)).replace(place, str(self.path))
                raise CommandError(problems, ExitCode.USAGE) from error
        url = Secret(config.database.url.reveal().replace(place, INSTALL_DIRECTORY))
        return replace(config, database=replace(config.database, url=url))

    def require_no_manual_edits(self, generated_files: Mapping[str, bytes]) -> None:
        """Raise ``CommandError`` if :meth:`save` would overwrite or delete a manual edit."""
        for name, content in self._stored.items():
            if name == "README.md" or not (name in generated_files or name in self._digests):
                continue
            is_recorded = sha256(content).hexdigest() == self._digests.get(name, _FIRST_UNIT_DIGEST)
            # The last step of a CA rotation copies the new ca.pem into the client's folder.
            is_recorded |= name == f"{CLIENT_FOLDER}/ca.pem" and content == self._stored["ca.pem"]
            if not is_recorded and content != generated_files.get(name):
                raise CommandError(
                    f"{self.path / name} was edited, but is generated. Move it out of the "
                    f"directory; settings belong in {self.path / 'cluster.toml'}"
                )

    def save(
        self,
        generated_files: Mapping[str, bytes],
        wheelhouse_files: Mapping[str, bytes | Path],
        public: Collection[str],
    ) -> None:
        """Write the changed files, and delete the obsolete ones; ``public`` have no secrets."""
        digests = {
            name: sha256(content).hexdigest() for name, content in sorted(generated_files.items())
        }
        wanted = {
            **self.files,
            **generated_files,
            _DIGESTS_FILE: json.dumps(digests, indent=1).encode(),
        }
        changed = {name: data for name, data in wanted.items() if data != self._stored.get(name)}
        for name in (wanted.keys() - changed.keys()).intersection(public):
            # Up to 0.4.0, every file was private.
            if (self.path / name).stat().st_mode & PUBLIC_FILE_MODE != PUBLIC_FILE_MODE:
                changed[name] = wanted[name]
        try:
            write_private_files(self.path, {**wheelhouse_files, **changed}, public=public)
        except BaseException:
            if not self._stored:
                shutil.rmtree(self.path, ignore_errors=True)
            raise
        for name in self._stored.keys() - wanted.keys():
            (self.path / name).unlink()
            if not any((self.path / name).parent.iterdir()):
                (self.path / name).parent.rmdir()
