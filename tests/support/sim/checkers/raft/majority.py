"""When an entry is first applied anywhere, a majority has synced it.

This holds for every entry, whichever leader committed it, because nodes can't lose what they
acknowledged. The majority is that of the membership that the leader counted by: the newest in its
log, committed or not, when it committed the entry or vouched for it. A dead process's log counts
with what was synced at its death.
"""

from collections.abc import Iterator

from tests.support.sim.record.history import Committed, History


def check(history: History) -> Iterator[str]:
    """Yield every entry that was applied before a majority had synced it."""
    for commit in history.commits:
        if not any(_is_majority(commit, membership) for membership in commit.memberships):
            have = ", ".join(commit.holders) or "nobody"
            yield (
                f"{commit.node} applies {commit.index} of term {commit.term} at {commit.at:.3f}"
                f" when only {have} have synced it,"
                f" of {' or '.join(map(str, commit.memberships))}"
            )


def _is_majority(commit: Committed, membership: tuple[str, ...]) -> bool:
    return 2 * len(set(membership) & set(commit.holders)) > len(membership)
