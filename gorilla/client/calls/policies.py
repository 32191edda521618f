"""Calls on policies."""

from collections.abc import Sequence
from typing import Final, TypedDict

from gorilla.client.calls.call import Call, decoder, nothing, read, write
from gorilla.client.calls.locks import consistency
from gorilla.wire.policies import PolicyBody, PolicyListBody, SetPolicyBody

_POLICIES: Final = "/api/v1/policies"


class Rules(TypedDict, total=False):
    """The rules of a policy; one that is left out or None does not apply. Times are seconds."""

    max_timeout: float | None
    """Longer timeouts are lowered to this."""
    max_lifetime: float | None
    """Longest time of a hold from its grant on, however often it is extended."""
    max_wait: float | None
    """Longer waits are lowered to this."""
    max_holders: int | None
    """How many owners may hold a lock at once."""
    min_gap: float | None
    """Least time from one grant of a lock to its next."""
    failed_runs_count: bool | None
    """Whether a hold that was released as failed begins a ``min_gap`` like any other."""
    owners: Sequence[str] | None
    """The owners that may acquire the locks: names, or prefixes of names followed by ``*``."""
    reuse: bool | None
    """False: every request counts as one with ``reuse=False``."""


def listed(resource: str | None = None, *, stale: bool = False) -> Call[PolicyListBody]:
    """Ask for all policies, or for the one that applies to a lock."""
    query = {"resource": resource, "consistency": consistency(stale=stale)}
    return read(_POLICIES, PolicyListBody, query)


def put(prefix: str, rules: Rules, key: str | None = None) -> Call[PolicyBody]:
    """Set the policy of a prefix."""
    fields = {name: value for name, value in rules.items() if value is not None}
    if rules.get("owners") is not None:
        fields["owners"] = tuple(rules["owners"] or ())
    body = SetPolicyBody(**fields)  # type: ignore[arg-type]  # the cluster names what is wrong
    query = {"prefix": prefix}
    return write("PUT", _POLICIES, decoder(PolicyBody), body, key=key, query=query)


def drop(prefix: str, key: str | None = None) -> Call[None]:
    """Remove the policy of exactly this prefix."""
    return write("DELETE", _POLICIES, nothing, key=key, query={"prefix": prefix})
