"""The result types of ``gorilla doctor``: findings with their remedies, and the verdict."""

from collections.abc import Sequence
from enum import StrEnum

import msgspec


class Grade(StrEnum):
    """The severity of a finding."""

    OK = "ok"
    NOTE = "note"
    """Works as configured, but the configuration may be worth changing. The verdict ignores
    notes."""
    WARNING = "warning"
    """Works, but needs attention."""
    BAD = "bad"
    """Action is required."""


class Check(StrEnum):
    """The subjects of the doctor's checks, in the order of the report."""

    SETTINGS = "settings"
    REACHABLE = "reachable"
    QUORUM = "quorum"
    HOLD_OFF = "hold-off"
    AGREEMENT = "agreement"
    VERSIONS = "versions"
    READY = "ready"
    LAG = "lag"
    CLOCK = "clock"
    DISK = "disk"
    RESOURCES = "resources"
    LIMITS = "limits"
    JOBS = "jobs"
    BACKGROUND = "background"
    DATABASE = "database"
    BALANCER = "balancer"
    ACCESS = "access"
    TLS = "tls"
    ROUND_TRIP = "round trip"


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """One result of a check."""

    check: Check
    grade: Grade
    about: str
    """The node, address or component that the finding is about."""
    text: str
    """The finding as one sentence."""
    remedy: str = ""
    """What to do; empty if there is nothing to do."""


class Verdict(StrEnum):
    """The overall result of all findings."""

    HEALTHY = "healthy"
    WARNINGS = "warnings"
    BAD = "bad"
    UNREACHABLE = "unreachable"


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True):
    """All findings with their verdict; the document that ``gorilla doctor -o json`` prints."""

    verdict: Verdict
    findings: tuple[Finding, ...]


def ok_finding(check: Check, about: str, text: str) -> Finding:
    return Finding(check=check, grade=Grade.OK, about=about, text=text)


def note_finding(check: Check, about: str, text: str, remedy: str) -> Finding:
    return Finding(check=check, grade=Grade.NOTE, about=about, text=text, remedy=remedy)


def warning_finding(check: Check, about: str, text: str, remedy: str = "") -> Finding:
    return Finding(check=check, grade=Grade.WARNING, about=about, text=text, remedy=remedy)


def bad_finding(check: Check, about: str, text: str, remedy: str) -> Finding:
    return Finding(check=check, grade=Grade.BAD, about=about, text=text, remedy=remedy)


def build_diagnosis(findings: Sequence[Finding], *, reached: bool) -> Diagnosis:
    """Sort the findings and derive the verdict; ``reached`` says whether any node responded."""
    order = list(Check)
    ordered = tuple(sorted(findings, key=lambda one: order.index(one.check)))
    grades = {one.grade for one in ordered}
    if not reached:
        verdict = Verdict.UNREACHABLE
    elif Grade.BAD in grades:
        verdict = Verdict.BAD
    else:
        verdict = Verdict.WARNINGS if Grade.WARNING in grades else Verdict.HEALTHY
    return Diagnosis(verdict=verdict, findings=ordered)
