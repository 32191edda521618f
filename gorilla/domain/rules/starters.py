"""The rules that record which machines, and which of their users, start a schedule."""

from collections.abc import Iterable

from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import DueTime, Provenance
from gorilla.domain.holders import identity_of, machine_of
from gorilla.domain.state.results import Schedule, Sharing, Starter, StarterUser


def with_start(
    schedule: Schedule, due: DueTime, holder: str, provenance: Provenance | None, wall_ms: int
) -> Schedule:
    """Record that a machine has started the latest due time; see :class:`Starter`.

    ``provenance`` is None below cluster version 6.
    """
    if schedule.expression != due.expression or due.wall_ms < schedule.last_due_wall_ms:
        return schedule
    guess = machine_of(holder)
    machine = (provenance.machine if provenance else "") or guess
    starters = _without_former_name(schedule, machine, guess, due)
    known = {one.machine: one for one in starters if _is_remembered(one, due, wall_ms)}
    before = known.pop(machine, None)
    if before is not None and before.left_wall_ms:
        if not is_start_after(due, before.last_due_wall_ms, before.left_wall_ms):
            return schedule
        before = _undo_departure(before, due, provenance)
    own = _with_due_time(before, machine, due, wall_ms)
    if provenance is not None:
        own = _with_provenance(
            own, provenance, identity_of(holder), due, wall_ms, is_new=before is None
        )
    if before is not None and before.last_due_wall_ms >= due.wall_ms:
        return replace(schedule, starters=_with_replaced(starters, own))
    current = (_without_past_sharing(one, due, wall_ms) for one in (*known.values(), own))
    return replace(schedule, starters=_within_limits(current))


def is_start_after(due: DueTime, last_due_wall_ms: int, left_wall_ms: int) -> bool:
    """Return whether a start follows a departure; one that was waiting repeats its request."""
    return due.wall_ms > last_due_wall_ms or due.started_wall_ms > left_wall_ms


def with_registration(
    schedule: Schedule, due: DueTime, holder: str, provenance: Provenance
) -> Schedule:
    """Record that a machine is going to start ``due``, the schedule's next due time."""
    machine = provenance.machine or machine_of(holder)
    starters, own = list(schedule.starters), schedule.find_starter(machine)
    if own is not None and own.left_wall_ms and own.last_due_wall_ms < schedule.last_due_wall_ms:
        starters.remove(own)  # the due times since it left are no absence
        own = None
    if own is None:
        if _count_new(starters) >= limits.NEW_STARTERS_MAX:
            starters = [one for one in starters if one.is_regular or not one.left_wall_ms]
        if _count_new(starters) >= limits.NEW_STARTERS_MAX:
            return replace(schedule, starters=tuple(starters))
        own = Starter(machine, 0, streak=0, first_due_wall_ms=due.wall_ms)
        starters.insert(0, own)
    user = StarterUser(provenance.user, identity_of(holder), due.wall_ms - 1)
    known = _find_user(own.users, user)
    # Registering again must not hide a start that another user's start is yet to be compared with.
    is_awaited = known is not None and known.awaited_after_wall_ms >= due.previous_wall_ms
    own = replace(
        own,
        first_due_wall_ms=own.first_due_wall_ms if own.has_started else due.wall_ms,
        is_told=own.is_told or bool(provenance.machine),
        is_crontab=own.is_crontab or provenance.is_crontab,
        users=own.users if is_awaited else _with_user(own.users, user),
        left_wall_ms=0,
    )
    return replace(schedule, starters=_with_replaced(starters, own))


def with_departure(
    schedule: Schedule, starter: Starter, leaving: Iterable[StarterUser], wall_ms: int
) -> Schedule:
    """Remove users of a machine. The machine leaves unless another user still starts there."""
    gone = set(leaving)
    users = tuple(one for one in starter.users if one not in gone)
    if any(one.awaited_after_wall_ms >= starter.last_due_wall_ms for one in users):
        starter = replace(starter, users=users)
    else:
        starter = replace(starter, users=(), left_wall_ms=wall_ms)
    starter = _with_sharing_users(starter, starter.sharing_users, wall_ms)
    return replace(schedule, starters=_with_replaced(schedule.starters, starter))


# Machines


def _without_former_name(
    schedule: Schedule, machine: str, guess: str, due: DueTime
) -> tuple[Starter, ...]:
    """Drop the guessed name of a machine that begins to tell its own, or it would seem lost.

    If that name appears again, it belongs to another machine with the same owner.
    """
    own = schedule.find_starter(machine)
    was_telling = (
        own is not None and own.has_started and own.last_due_wall_ms >= due.previous_wall_ms
    )
    if machine == guess or was_telling:
        return schedule.starters
    return tuple(one for one in schedule.starters if one.is_told or one.machine != guess)


def _is_remembered(starter: Starter, due: DueTime, wall_ms: int) -> bool:
    if starter.awaited_after_wall_ms >= due.previous_wall_ms:
        return True
    has_left_long_ago = 0 < starter.left_wall_ms <= wall_ms - limits.STARTER_ABSENCE_MS_MAX
    return starter.is_regular and not has_left_long_ago


def _undo_departure(
    starter: Starter, due: DueTime, provenance: Provenance | None
) -> Starter | None:
    """Return a machine that has left and starts again; None if it counts as a new machine."""
    is_unbroken = starter.last_due_wall_ms >= due.previous_wall_ms
    is_by_hand = provenance is not None and provenance.is_explicit
    return replace(starter, left_wall_ms=0) if is_unbroken and not is_by_hand else None


def _with_due_time(own: Starter | None, machine: str, due: DueTime, wall_ms: int) -> Starter:
    if own is None:
        return Starter(machine, due.wall_ms, first_due_wall_ms=due.wall_ms)
    if not own.has_started:
        return replace(own, last_due_wall_ms=due.wall_ms, streak=1, first_due_wall_ms=due.wall_ms)
    if own.last_due_wall_ms >= due.wall_ms:
        return own
    if own.last_due_wall_ms < due.previous_wall_ms:
        own = replace(own, absent_after_wall_ms=own.last_due_wall_ms, returned_wall_ms=wall_ms)
        return replace(own, last_due_wall_ms=due.wall_ms)
    return replace(own, last_due_wall_ms=due.wall_ms, streak=own.streak + (not own.is_regular))


def _with_replaced(starters: Iterable[Starter], own: Starter) -> tuple[Starter, ...]:
    return tuple(own if one.machine == own.machine else one for one in starters)


def _count_new(starters: Iterable[Starter]) -> int:
    return sum(not one.is_regular for one in starters)


def _within_limits(starters: Iterable[Starter]) -> tuple[Starter, ...]:
    ordered = sorted(starters, key=lambda one: one.last_due_wall_ms)
    # A new machine keeps its place until it has skipped a due time, or none could become regular.
    new = [one for one in ordered if not one.is_regular][: limits.NEW_STARTERS_MAX]
    regular = sorted((x for x in ordered if x.is_regular), key=lambda one: not one.left_wall_ms)
    kept = (*new, *regular[-limits.REGULAR_STARTERS_MAX :])
    return tuple(one for one in ordered if one in kept)


# Users


def _with_provenance(
    starter: Starter,
    provenance: Provenance,
    identity: str,
    due: DueTime,
    wall_ms: int,
    *,
    is_new: bool,
) -> Starter:
    """Record what a start says about itself."""
    starter = replace(starter, is_told=starter.is_told or bool(provenance.machine))
    user = StarterUser(provenance.user, identity, due.wall_ms)
    if provenance.is_explicit:
        # A person's start says nothing about who else starts the job on a known machine.
        return (
            replace(starter, is_crontab=provenance.is_crontab, users=(user,)) if is_new else starter
        )
    users = tuple(x for x in starter.users if x.awaited_after_wall_ms >= due.previous_wall_ms)
    known = _find_user(users, user)
    if known is not None and known.started_wall_ms and known.awaited_after_wall_ms >= due.wall_ms:
        return starter
    is_repeated = known is not None and known.started_wall_ms > 0
    user = replace(user, started_wall_ms=due.started_wall_ms, is_repeated=is_repeated)
    starter = replace(starter, is_crontab=provenance.is_crontab, users=_with_user(users, user))
    starter = _without_past_sharing(starter, due, wall_ms)
    rivals = [one.name for one in users if _is_same_line(one, user)]
    if not rivals:
        return starter
    since_ms = (
        starter.sharing.since_wall_ms if starter.sharing and starter.sharing_users else wall_ms
    )
    names = (*starter.sharing_users, *rivals, user.name)
    shared = replace(starter, sharing=Sharing((), due.wall_ms, since_ms))
    return _with_sharing_users(shared, names, wall_ms)


def _is_same_line(one: StarterUser, user: StarterUser) -> bool:
    """Return whether two users' schedulers have both started the due time that ``user`` did.

    A single start long after the other's may be a catch-up, or a test after the job has moved.
    """
    if not (one.name and user.name and one.name != user.name and one.started_wall_ms):
        return False
    is_close = abs(one.started_wall_ms - user.started_wall_ms) <= limits.SHARED_STARTS_APART_MS_MAX
    is_same_due_time = one.awaited_after_wall_ms == user.awaited_after_wall_ms
    return is_same_due_time and (is_close or (one.is_repeated and user.is_repeated))


def _find_user(users: Iterable[StarterUser], user: StarterUser) -> StarterUser | None:
    return next((x for x in users if (x.name, x.identity) == (user.name, user.identity)), None)


def _with_user(users: tuple[StarterUser, ...], user: StarterUser) -> tuple[StarterUser, ...]:
    known = _find_user(users, user)
    if known is None:
        return (*users, user)[: limits.USERS_PER_STARTER_MAX]
    return tuple(user if one is known else one for one in users)


def _with_sharing_users(starter: Starter, names: Iterable[str], wall_ms: int) -> Starter:
    """Continue the current sharing with those of ``names`` who are still users, or else end it."""
    sharing = starter.sharing
    if sharing is None or sharing.until_wall_ms:
        return starter
    present = sorted({one.name for one in starter.users}.intersection(names))
    if len(present) > 1:
        return replace(starter, sharing=replace(sharing, users=tuple(present)))
    return replace(starter, sharing=replace(sharing, until_wall_ms=wall_ms))


def _without_past_sharing(starter: Starter, due: DueTime, wall_ms: int) -> Starter:
    """End a sharing that did not recur at the previous due time."""
    is_over = starter.sharing and starter.sharing.last_due_wall_ms < due.previous_wall_ms
    return _with_sharing_users(starter, (), wall_ms) if is_over else starter
