"""The rules for what operators change: policies and members."""

from gorilla.domain import gaps
from gorilla.domain.commands import (
    DropPolicy,
    NoteMembers,
    SetPolicy,
)
from gorilla.domain.events import MembersChanged
from gorilla.domain.outcomes import (
    Done,
    Fresh,
    Full,
    NotFound,
)
from gorilla.domain.working_state import WorkingState


def set_policy(book: WorkingState, command: SetPolicy) -> Fresh:
    """Set the policy of a prefix; present leases stay as they were granted."""
    policy = command.policy
    known = book.policies.get(policy.prefix)
    if known == policy:
        return Done(changed=False)
    if known is None and len(book.policies) >= book.bounds.policies:
        return Full("policies_max")
    if (refusal := gaps.no_room_for_change(book)) is not None:
        return refusal
    before_ms = gaps.least_ms(book, policy.prefix)
    book.rule(policy, policy.prefix)
    gaps.follow(book, policy.prefix, before_ms)
    return Done()


def drop_policy(book: WorkingState, command: DropPolicy) -> Fresh:
    """Remove a policy."""
    if book.policies.get(command.prefix) is None:
        return NotFound()
    if (refusal := gaps.no_room_for_change(book)) is not None:
        return refusal
    before_ms = gaps.least_ms(book, command.prefix)
    book.rule(None, command.prefix)
    gaps.follow(book, command.prefix, before_ms)
    return Done()


def note_members(book: WorkingState, command: NoteMembers) -> Fresh:
    """Record the new members of the cluster."""
    if command.index <= book.members_index or command.members == book.members:
        return Done(changed=False)
    is_first = not book.members
    book.members_index = command.index
    book.members = command.members
    if is_first:
        # The cluster has just been formed, or restored: nothing changed.
        return Done()
    book.event_counter += 1
    fields = (book.event_counter, book.now_ms, book.wall_ms)
    book.record(MembersChanged(*fields, command.members))
    return Done()
