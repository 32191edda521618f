"""Chooses a limited number of jobs to name, so that no identity can displace another's jobs."""

from collections import Counter, defaultdict
from itertools import chain, islice

from gorilla.domain.holders import identity_of
from gorilla.service.jobs.states import JobStatus


class JobShares:
    """Arranges jobs in rounds: the worst job of each identity, then the second worst, and so on."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._rounds: defaultdict[int, list[JobStatus]] = defaultdict(list)
        self._problem_rounds: defaultdict[int, list[JobStatus]] = defaultdict(list)

    def add(self, status: JobStatus) -> None:
        """Add a job; worse jobs must be added first."""
        identity = identity_of(status.runs.holder)
        self._rounds[self._counts[identity]].append(status)
        if status.is_problem:
            self._problem_rounds[self._counts[identity]].append(status)
        self._counts[identity] += 1

    def choose(self, count: int) -> list[JobStatus]:
        """Fill half of ``count`` places with jobs in any state, and the rest problems first."""
        jobs = chain.from_iterable(self._rounds.values())
        problems = islice(chain.from_iterable(self._problem_rounds.values()), count)
        candidates = chain(islice(jobs, count // 2), problems, islice(jobs, count))
        return list({status.runs.lock: status for status in candidates}.values())[:count]
