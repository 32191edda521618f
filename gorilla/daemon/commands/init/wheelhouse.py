"""The wheelhouse: one copy of the locked packages, for machines without a package index.

Its files are large, so they are only hashed and copied, never held in memory.
"""

import hashlib
import json
import re
import sys
from collections.abc import Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Final

from gorilla.daemon.commands.init.directory import WHEELHOUSE_FOLDER, WHEELHOUSE_RECORD
from gorilla.daemon.commands.init.download import PackageDownloader
from gorilla.daemon.commands.init.locked_packages import (
    LockedPackage,
    MachineType,
    describe_machine_types,
    parse_lock_file,
)
from gorilla.daemon.commands.init.release import BUILD_LOCK_FILE, LOCK_FILE
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.values.files import read_small_file
from gorilla.values.lists import split_items

PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14")
_PROCESSORS: Final = ("x86_64", "aarch64")
_PROCESSOR_ALIASES: Final = {"amd64": "x86_64", "x86-64": "x86_64", "arm64": "aarch64"}


def parse_machine_types(texts: Sequence[str]) -> list[MachineType]:
    """Return each combination of the listed Pythons and processors; either has a default."""
    words = [_PROCESSOR_ALIASES.get(word.lower(), word.lower()) for word in split_items(*texts)]
    pythons = {word for word in words if re.fullmatch(r"3\.(1[1-9]|[2-9][0-9])", word)}
    processors = set(words) - pythons
    if not processors <= set(_PROCESSORS):
        raise CommandError(
            f"--wheelhouse-for: list versions of Python from {PYTHONS[0]}, and "
            f"{' or '.join(_PROCESSORS)}, like 3.11,3.13,aarch64",
            ExitCode.USAGE,
        )
    combinations = product(pythons or PYTHONS, processors or _PROCESSORS[:1])
    return sorted(MachineType(*one) for one in combinations)


class Wheelhouse:
    """The wheelhouse of a cluster directory, which need not exist yet.

    Attributes:
        machines: The kinds of machines that it serves; empty if there is no wheelhouse.

    """

    def __init__(self, directory: Path) -> None:
        self._path = directory / WHEELHOUSE_FOLDER
        self._chosen: dict[str, Path] = {}
        self._digests: dict[Path, str] = {}
        self._packages: list[LockedPackage] = []
        self._sources = [self._path]
        self._recorded_files: set[str] = set()
        self.machines: list[MachineType] = []
        if (record := directory / WHEELHOUSE_RECORD).exists():
            try:
                content = json.loads(read_small_file(record))
                self._recorded_files = set(content["files"])
                for machine in content["machines"]:
                    self.machines += parse_machine_types(machine)
            except (ValueError, TypeError, KeyError, CommandError) as error:
                raise CommandError(
                    f"{record} is damaged: delete it, and add --wheelhouse"
                ) from error

    def collect_files(
        self,
        release: Mapping[str, bytes],
        machines: Sequence[MachineType],
        source: Path | PackageDownloader | None,
    ) -> dict[str, bytes | Path]:
        """Find every locked package for every machine; return the files to write.

        Args:
            release: The release files of a node, whose packages include the client's.
            machines: The kinds of machines, if they are to change.
            source: Where to get the packages that the wheelhouse lacks.

        Raises:
            CommandError: A package is missing.

        """
        tools = parse_lock_file(release[BUILD_LOCK_FILE])
        self._packages = tools + parse_lock_file(release[LOCK_FILE])
        self.machines = list(machines or self.machines)
        if isinstance(source, Path):
            if not source.is_dir():
                raise CommandError(f"--wheelhouse: {source} is not a directory", ExitCode.USAGE)
            self._sources.append(source)
            self.machines = self.machines or self._best_served_machines()
        elif source:
            self._sources.append(source.packages)
            self.machines = self.machines or parse_machine_types(())
            self._download_missing(source, tools)
        for machine in self.machines:
            if missing := self._missing_packages(machine):
                raise self._missing_packages_error(missing, machine)
            for package in self._packages:
                self._chosen |= self._find_files(package, machine)
        record = {"machines": self.machines, "files": sorted(self._chosen)}
        return {
            f"{WHEELHOUSE_FOLDER}/{name}": file
            for name, file in self._chosen.items()
            if file.parent != self._path
        } | {WHEELHOUSE_RECORD: json.dumps(record, indent=1).encode()}

    def remove_obsolete_files(self) -> None:
        """Delete the packages that an earlier run stored, and that are no longer locked."""
        for file in self._path.glob("*"):
            if file.name in self._recorded_files and file.name not in self._chosen:
                file.unlink()

    def _best_served_machines(self) -> list[MachineType]:
        """Return the machines that lack no package, or else the one that lacks the fewest."""
        candidates = parse_machine_types(_PROCESSORS)
        candidates.sort(key=lambda machine: _PROCESSORS.index(machine.processor))
        lacking = {machine: len(self._missing_packages(machine)) for machine in candidates}
        served = [machine for machine in candidates if not lacking[machine]]
        return served or [min(candidates, key=lacking.__getitem__)]

    def _download_missing(self, downloader: PackageDownloader, tools: list[LockedPackage]) -> None:
        first = self.machines[0]
        if missing := [tool for tool in tools if tool in self._missing_packages(first)]:
            downloader.download(missing, first)
        for tool in tools:
            for wheel in self._find_files(tool, first).values():
                downloader.unpack_build_tool(wheel)
        for machine in self.machines:
            if missing := self._missing_packages(machine):
                sys.stderr.write(
                    f"Downloading the packages for {describe_machine_types([machine])}.\n"
                )
                downloader.download(missing, machine)

    def _missing_packages(self, machine: MachineType) -> list[LockedPackage]:
        needed = (package for package in self._packages if package.is_needed_on(machine))
        return [package for package in needed if not self._find_files(package, machine)]

    def _find_files(self, package: LockedPackage, machine: MachineType) -> dict[str, Path]:
        """Return the package's files with a locked hash, preferring those in the wheelhouse."""
        return {
            file.name: file
            for source in reversed(self._sources)
            for file in sorted(source.glob("*"))
            if package.is_provided_by(file.name, machine)
            and file.is_file()
            and self._digest(file) in package.hashes
        }

    def _digest(self, file: Path) -> str:
        if file not in self._digests:
            with file.open("rb") as content:
                self._digests[file] = hashlib.file_digest(content, "sha256").hexdigest()
        return self._digests[file]

    def _missing_packages_error(
        self, missing: Sequence[LockedPackage], machine: MachineType
    ) -> CommandError:
        remedy = (
            "Add --wheelhouse to download them, or --wheelhouse DIR to copy them; or delete "
            f"{self._path} if the machines have an index"
            if len(self._sources) == 1
            else "Provide the files that the index has, not wheels that were built from them; or "
            "name your machines with --wheelhouse-for"
        )
        return CommandError(
            f"{self._sources[-1]} lacks these packages, with their locked hashes, for "
            f"{describe_machine_types([machine])}: "
            f"{', '.join(package.pin for package in missing)}\n{remedy}"
        )
