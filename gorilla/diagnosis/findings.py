"""The result types of ``gorilla doctor``: findings with their remedies, and the verdict."""

from collections.abc import Sequence
from enum import StrEnum

import msgspec


class FindingSeverity(StrEnum):
    """The severity of a finding."""

    OK = "ok"
    NOTE = "note"
    """Works as configured, but the configuration may be worth changing. The verdict ignores
    notes."""
    WARNING = "warning"
    """Works, but needs attention."""
    BAD = "bad"
    """Action is required."""


class CheckCategory(StrEnum):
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
    NAMES = "names"
    JOBS = "jobs"
    BACKGROUND = "background"
    DATABASE = "database"
    BALANCER = "balancer"
    ACCESS = "access"
    TLS = "tls"
    ROUND_TRIP = "round trip"


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """One result of a check."""

    check: CheckCategory
    grade: FindingSeverity
    about: str
    """The node, address or component that the finding is about."""
    text: str
    """The finding as one sentence."""
    remedy: str = ""
    """What to do; empty if there is nothing to do."""


class DiagnosisVerdict(StrEnum):
    """The overall result of all findings."""

    HEALTHY = "healthy"
    WARNINGS = "warnings"
    BAD = "bad"
    UNREACHABLE = "unreachable"


class Diagnosis(msgspec.Struct, frozen=True, kw_only=True):
    """All findings with their verdict; the document that ``gorilla doctor -o json`` prints."""

    verdict: DiagnosisVerdict
    findings: tuple[Finding, ...]


def ok_finding(check: CheckCategory, about: str, text: str) -> Finding:
    return Finding(check=check, grade=FindingSeverity.OK, about=about, text=text)


def note_finding(check: CheckCategory, about: str, text: str, remedy: str) -> Finding:
    return Finding(check=check, grade=FindingSeverity.NOTE, about=about, text=text, remedy=remedy)


def warning_finding(check: CheckCategory, about: str, text: str, remedy: str = "") -> Finding:
    return Finding(
        check=check, grade=FindingSeverity.WARNING, about=about, text=text, remedy=remedy
    )


def bad_finding(check: CheckCategory, about: str, text: str, remedy: str) -> Finding:
    return Finding(check=check, grade=FindingSeverity.BAD, about=about, text=text, remedy=remedy)


def build_diagnosis(findings: Sequence[Finding], *, reached: bool) -> Diagnosis:
    """Sort the findings and derive the verdict; ``reached`` says whether any node responded."""
    order = list(CheckCategory)
    ordered = tuple(sorted(findings, key=lambda one: order.index(one.check)))
    grades = {one.grade for one in ordered}
    if not reached:
        verdict = DiagnosisVerdict.UNREACHABLE
    elif FindingSeverity.BAD in grades:
        verdict = DiagnosisVerdict.BAD
    else:
        verdict = (
            DiagnosisVerdict.WARNINGS
            if FindingSeverity.WARNING in grades
            else DiagnosisVerdict.HEALTHY
        )
    return Diagnosis(verdict=verdict, findings=ordered)
