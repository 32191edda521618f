"""Writes files with secrets: only their owner can read them, and none is ever half written."""

import os
import shutil
import tempfile
from collections.abc import Container, Mapping
from pathlib import Path
from typing import Final

PUBLIC_FILE_MODE: Final = 0o644

_DIRECTORY_MODE: Final = 0o700


def write_private_files(
    directory: Path, files: Mapping[str, bytes | Path], *, public: Container[str] = ()
) -> None:
    """Write owner-only files, at most one folder deep. If the disk is full, none is changed.

    Args:
        directory: Where to write them.
        files: For each name, the content or a file to copy.
        public: The files without secrets whose copies other users must be able to read.

    """
    directory.mkdir(mode=_DIRECTORY_MODE, parents=True, exist_ok=True)
    staged: dict[Path, Path] = {}
    try:
        for name, content in files.items():
            path = directory / name
            path.parent.mkdir(mode=_DIRECTORY_MODE, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(prefix=".part-", dir=path.parent)
            staged[path] = Path(temporary)
            with os.fdopen(descriptor, "wb") as file:
                if name in public:
                    os.fchmod(descriptor, PUBLIC_FILE_MODE)
                if isinstance(content, Path):
                    with content.open("rb") as source:
                        shutil.copyfileobj(source, file)
                else:
                    file.write(content)
        for path, part in staged.items():
            part.replace(path)
    finally:
        for part in staged.values():
            part.unlink(missing_ok=True)
