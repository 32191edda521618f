"""Reads lock files, and decides which package files a kind of machine can install."""

import ast
import operator
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

SOURCE_PACKAGE: Final = "pysyncobj"
"""The only package that is built on the machines; the others would need a compiler."""

_ENTRY_PATTERN: Final = re.compile(
    r"^(?P<name>\w[\w.-]*)==(?P<version>[^\s;\\]+) *(?:;(?P<marker>[^\\\n]*))?"
    r"(?P<rest>(?:.*\\\n)*.*)",
    re.MULTILINE,
)
_COMPARISONS: Final[Mapping[type[ast.cmpop], Callable[[Any, Any], bool]]] = {
    ast.Eq: operator.eq,
    ast.NotEq: operator.ne,
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
}
_MARKER_VALUES: Final = {
    "implementation_name": "cpython",
    "os_name": "posix",
    "platform_python_implementation": "CPython",
    "platform_system": "Linux",
    "sys_platform": "linux",
}


class MachineType(NamedTuple):
    """Linux with glibc and CPython."""

    python: str
    processor: str


@dataclass(frozen=True)
class LockedPackage:
    name: str
    version: str
    marker: str
    hashes: tuple[str, ...]

    @property
    def pin(self) -> str:
        return f"{self.name}=={self.version}"

    def is_needed_on(self, machine: MachineType) -> bool:
        return not self.marker or _evaluate_marker(
            ast.parse(self.marker, mode="eval").body, machine
        )

    def is_provided_by(self, file_name: str, machine: MachineType) -> bool:
        """Return whether the name is that of a file of this package for ``machine``."""
        name = re.sub(r"[-_.]", "[-_.]", self.name)
        found = re.fullmatch(
            rf"(?i){name}-{re.escape(self.version)}(?:\.tar\.gz|(?:-\d\w*)?-(.+)-(.+)-(.+)\.whl)",
            file_name,
        )
        if not found or not found[1]:
            return bool(found) and self.name == SOURCE_PACKAGE
        pythons, abis, platforms = (set(tags.split(".")) for tags in found.groups())
        minor = int(machine.python.partition(".")[2])
        earlier = {"py3", *(f"cp3{one}" for one in range(minor + 1))}
        return any(
            re.fullmatch(rf"any|manylinux\w+_{machine.processor}", one) for one in platforms
        ) and (f"cp3{minor}" in abis or bool(abis & {"abi3", "none"} and pythons & earlier))


def describe_machine_types(machines: Sequence[MachineType]) -> str:
    pythons: dict[str, list[str]] = {}
    for machine in machines:
        pythons.setdefault(machine.processor, []).append(machine.python)
    return " and ".join(f"Python {', '.join(pythons[one])} on {one}" for one in pythons)


def parse_lock_file(content: bytes) -> list[LockedPackage]:
    text = content.decode(errors="replace").replace("\r\n", "\n")
    return [
        LockedPackage(
            entry["name"],
            entry["version"],
            (entry["marker"] or "").strip(),
            tuple(re.findall(r"--hash=sha256:(\w+)", entry["rest"])),
        )
        for entry in _ENTRY_PATTERN.finditer(text)
    ]


def _evaluate_marker(marker: ast.expr, machine: MachineType) -> bool:
    """Evaluate a marker in the form that uv writes; an unknown condition counts as true.

    pip can't do this: whichever platform it downloads for, it uses the values of its own.
    """
    values = _MARKER_VALUES | {"platform_machine": machine.processor}
    match marker:
        case ast.BoolOp(connective, operands):
            combine = all if isinstance(connective, ast.And) else any
            return combine(_evaluate_marker(one, machine) for one in operands)
        case ast.Compare(ast.Name(variable), [sign], [ast.Constant(str(value))]):
            compare = _COMPARISONS.get(type(sign))
            if compare and variable in values:
                return compare(values[variable], value)
            version = re.fullmatch(r"3\.(\d+)(?:\.\*)?", value)
            if compare and version and variable in {"python_version", "python_full_version"}:
                return compare(int(machine.python.partition(".")[2]), int(version[1]))
            return True
        case _:
            return True
