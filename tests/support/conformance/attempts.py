"""The lines of pytest's summary about cells that were played twice."""

from collections.abc import Iterable, Iterator

import pytest

FIRST_ATTEMPT = "conformance_first_attempt"
"""A property of each cell's test, which also leaves a worker: what its first attempt missed."""


def summary(reports: Iterable[pytest.TestReport]) -> Iterator[str]:
    cells = {
        report.nodeid.partition("[")[2].removesuffix("]"): missed
        for report in reports
        for name, missed in getattr(report, "user_properties", ())
        if name == FIRST_ATTEMPT
    }
    repeated = {cell: missed for cell, missed in cells.items() if missed}
    if cells:
        yield f"{len(repeated)} of {len(cells)} conformance cells needed a second attempt"
    yield from (f"    {cell}: {', '.join(missed)}" for cell, missed in repeated.items())
