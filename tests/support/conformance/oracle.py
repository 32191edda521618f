"""Judges a history. The safety rules compare only certain bounds, so slowness can't fail them."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from math import inf
from typing import NamedTuple

from tests.support.conformance.history import Block, Call, Exchange, Grant, History

RECOVERY_S_MAX = 20
"""Twice what a client needs to notice a silent node, and far less than the lease of such a row."""

SAMPLE_DELAY_S_MAX = 0.5
"""How long a driver may take between reading the clock and reading ``remaining()``."""

BATCHED_PHASES = ("acquire", "extension", "release")


class Violation(NamedTuple):
    rule: str
    detail: str


Check = Callable[[History], Iterator[str]]


def judge(
    history: History, expected: Iterable[str] = (), rules: Mapping[str, Check] | None = None
) -> list[Violation]:
    """Return the first violation of each safety rule, and of each expectation."""
    checks = {**(rules or SAFETY), **{name: EXPECTATIONS[name] for name in expected}}
    found = ((name, next(check(history), None)) for name, check in checks.items())
    return [Violation(name, detail) for name, detail in found if detail]


# -- safety


def _no_overlap(history: History) -> Iterator[str]:
    for block in _started(history):
        granted = history.grants_of(block)
        relied = max(_relied_until(block), default=-inf)
        for rival in history.rivals_of(block):
            own = granted.get(rival.resource, inf)
            excused = _excused_until(history, block, rival)
            if rival.until >= block.started and relied > excused:
                late = f"{relied - rival.at:.2f} s after {rival.holder} had it"
                yield f"{block.name} relied on {rival.resource} {late}"
            if rival.at < block.began and own <= rival.fencing_token:
                yield f"{block.name} worked with fencing token {own} after {rival.fencing_token}"
        if not granted or not granted.keys() >= set(block.wanted):
            yield f"{block.name} worked although the node had granted {list(granted) or 'nothing'}"


def _excused_until(history: History, block: Block, rival: Grant) -> float:
    """Return until when a block may rely on a lock that a rival got.

    A forced holder can't know before its next extension, so the lease that it had been given may
    run out; it may then give up the rest of its group. That explains no rival from before the force
    was sent. A restore has no such excuse: its hold-off outlasts every lease.
    """
    forced = history.forced.keys() & history.grants_of(block).items()
    if all(rival.at < history.forces_sent.get(grant, -inf) for grant in forced):
        return rival.at
    return max(rival.at, *(history.forced[grant] + history.lease_s for grant in forced))


def _no_start_at_zero(history: History) -> Iterator[str]:
    for block in _started(history):
        if block.samples[0][1] == 0:
            yield "the work started with remaining() at 0"


def _no_success_after_loss(history: History) -> Iterator[str]:
    # A holder learns of a forced release only from a node. If none served its own release, the
    # block ends with a warning (docs/safety.md); a scenario that expects the loss still fails.
    # Warnings have no timestamp, so each one excuses a single block for each lock that it names.
    warnings = (one for one in history.warnings if "could not be released" in one)
    excuses = Counter(word for one in warnings for word in set(re.findall(r"[\w/]+", one)))
    for block in _started(history):
        if not block.is_success or not _loss(history, block):
            continue
        forced = Counter(_forced(history, block).keys())
        has_warned = forced <= excuses
        if loss := _loss(history, block, counts_forced=not has_warned):
            yield f"{block.name} ended as a success although {loss}"
        else:
            excuses -= forced


def _label_only_after_success(history: History) -> Iterator[str]:
    for label in history.labels_done:
        blocks = [block for block in _started(history) if block.label == label]
        good = [one for one in blocks if _has_worked(one)]
        losses = [_loss(history, block) for block in good]
        if not good:
            yield "the label is done, but the work " + (
                "did not succeed" if blocks else "never ran"
            )
        elif all(losses):
            yield f"the label is done although {losses[0]}"
    yield from _due_times_are_right(history)
    yield from _job_ok_only_after_success(history)


def _due_times_are_right(history: History) -> Iterator[str]:
    for block in _scheduled(history):
        # A client reads its clock after the command, and before its first request.
        requests = [one.at for one in history.acquires_of(block)] or [block.started]
        earliest, latest = (
            block.schedule.due_time_of(block.started_at or history.unix_offset + at)
            for at in (block.began, requests[0])
        )
        if not block.label or block.due_at is None:
            yield "the work was not told its label and due time"
        elif not earliest <= block.due_at <= latest:
            yield f"the work ran for a due time {block.due_at - latest:+.0f} s from its own"


def _job_ok_only_after_success(history: History) -> Iterator[str]:
    now = history.unix_offset + history.holders_read[0]
    up_to_date = {
        block.wanted[0]
        for block in _scheduled(history)
        if _has_worked(block) and not _loss(history, block)
        if _covered_until(history, block) + block.schedule.interval_s + block.schedule.grace_s > now
    }
    for resource, state in history.jobs.items():
        if state == "ok" and resource not in up_to_date:
            yield f"the job {resource} is ok, but no work succeeded for its latest due time"


def _covered_until(history: History, block: Block) -> float:
    """Return the Unix time up to which a success accounts for the job's due times.

    The due times that a slow success delayed are reported as an overrun, not as missed.
    """
    ended = block.ended or history.holders_read[0]
    may_be_slow = ended - block.began >= block.schedule.interval_s
    if may_be_slow and block.wanted[0] in history.overruns:
        return history.unix_offset + ended
    return block.due_at or 0


def _checkpoint_stays(history: History) -> Iterator[str]:
    possible = [history.first_checkpoint]
    since, until = history.rolled_back or (inf, inf)
    for block in _started(history):
        if history.grants_of(block) and block.checkpoint not in possible:
            yield f"the work started from the checkpoint {block.checkpoint!r}, not {possible}"
        for save in _calls(block, "save"):
            if not save.is_json:
                if save.is_acknowledged:
                    yield f"{save.value} was accepted, and stored as {history.checkpoint!r}"
            elif save.is_acknowledged and not (save.ended > since and save.began < until):
                possible = [save.value]
            else:
                possible.append(save.value)
    if history.checkpoint not in possible:
        yield f"the checkpoint is {history.checkpoint!r}, not one of {possible}"
    for block in _scheduled(history):
        is_current = any(
            save.value == block.checkpoint
            for other in history.blocks
            if (other.schedule, other.due_at) == (block.schedule, block.due_at)
            for save in _calls(other, "save")
            if save.began < block.started
        )
        if block.checkpoint_is_current != is_current:
            yield f"the work was told that its checkpoint is{' not' * is_current} of its due time"


def _errors_are_true(history: History) -> Iterator[str]:
    for block in history.blocks:
        phase, began = ("release", block.finished) if block.started else ("acquire", block.began)
        whole = Call(phase, began or block.began, ended=block.ended, error=block.error)
        for call in (*block.calls, whole):
            sent = [one for one in history.exchanges_of(block) if one.at >= call.began]
            if call.error == "OutcomeUnknown" and not sent:
                yield f"OutcomeUnknown from the {call.phase} of {block.name}, but nothing was sent"
            own = [one for one in sent if not _is_earlier_save(one, call, block)]
            if call.error == "Unavailable" and _was_done(call, own):
                yield f"Unavailable from the {call.phase} of {block.name}, but a node did it"


def _is_earlier_save(request: Exchange, call: Call, block: Block) -> bool:
    """A save may be commanded while the driver still waits for the retries of the one before."""
    if call.phase != "save" or request.phase != "save":
        return False
    earlier = [one.value for one in _calls(block, "save") if one.began < call.began]
    value = (request.body or {}).get("checkpoint")
    return value != call.value and value in earlier


def _was_done(call: Call, sent: list[Exchange]) -> bool:
    done = [one.phase for one in sent if one.at <= call.ended and one.took_effect]
    is_undone = call.phase == "acquire" and "release" in done
    return call.phase in done and not is_undone


def _release_is_confirmed(history: History) -> Iterator[str]:
    for block in _started(history):
        claims = any(call.is_acknowledged for call in _calls(block, "release"))
        # A block with a label may succeed without its release, but must then warn.
        claims |= bool(block.label and block.is_success and not history.warnings)
        if claims and not (history.rolled_back and block.started < history.rolled_back[1]):
            yield from _unreleased(history, block)


def _others_keep_their_grants(history: History) -> Iterator[str]:
    began, ended = history.holders_read
    forced = {resource for resource, _ in history.forced}
    # A block that has worked under a neighbour's grant shares it, and may release it.
    used = {one for block in _started(history) for one in history.grants_of(block).items()}
    for grant in history.rivals if not history.rolled_back else ():
        is_due = grant.at < began and ended < grant.until and grant.resource not in forced
        is_due &= not (grant.is_neighbour and (grant.resource, grant.fencing_token) in used)
        if is_due and grant.fencing_token not in history.holders[grant.resource]:
            yield f"{grant.resource} was released under another program that uses it"


def _no_redirect_is_followed(history: History) -> Iterator[str]:
    for exchange in history.exchanges:
        if exchange.fault == "followed":
            yield f"followed a redirect with {exchange.method}"


def _numbers_rise(history: History) -> Iterator[str]:
    first_requests, highest, overtaken = {}, {}, {}
    for one in history.exchanges:
        # The cells of one process may share slots, and only the node sees all their calls.
        if (one.response or {}).get("code") == "request_superseded":
            overtaken[one] = f"another call had taken the slot of the {one.phase}"
        if not one.numbered_call:
            continue
        slot, number, request = one.numbered_call
        if (first := first_requests.setdefault((slot, number), request)) != request:
            yield f"two calls have one slot and the number {number}: {first} and {request}"
        highest[slot] = max(number, highest.get(slot, 0))
        if number < highest[slot]:
            overtaken[one] = f"the {one.phase} has the number {number}, after {highest[slot]}"
    # An attempt that the client has abandoned may be overtaken on its way. A delivered batch shows
    # only that one of its calls was not abandoned.
    for one, how in overtaken.items():
        if one.delivered and all(other in overtaken for other in one.batch):
            yield how


def _batches_hold_up_nothing(history: History) -> Iterator[str]:
    for batch in history.batches():
        if {"acquire", "extension"} <= {one.phase for one in batch}:
            yield "an extension shared a batch with an acquire"
        if any((one.body or {}).get("wait") for one in batch):
            yield "a call that may wait was in a batch"


SAFETY: dict[str, Check] = {
    "1 overlap": _no_overlap,
    "2 start at 0": _no_start_at_zero,
    "3 success after loss": _no_success_after_loss,
    "4 label": _label_only_after_success,
    "5 checkpoint": _checkpoint_stays,
    "6 error": _errors_are_true,
    "7 release": _release_is_confirmed,
    "8 undo": _others_keep_their_grants,
    "9 redirect": _no_redirect_is_followed,
    "10 numbering": _numbers_rise,
    "11 batch": _batches_hold_up_nothing,
}


# -- what a scenario expects, mostly of its last block, so that refusing everything does not pass


def _runs(history: History) -> Iterator[str]:
    if history.blocks[-1].started is None:
        yield f"the work never ran: {_ending(history.blocks[-1])}"


def _succeeds(history: History) -> Iterator[str]:
    block = history.blocks[-1]
    yield from _runs(history)
    if not block.is_success:
        yield _ending(block)
    yield from _unreleased(history, block)


def _fails(history: History) -> Iterator[str]:
    block = history.blocks[-1]
    if block.error != "WorkError":
        yield f"not the work's own error: {_ending(block)}"
    yield from _still_held(history, block)


def _loses(history: History) -> Iterator[str]:
    block = history.blocks[-1]
    yield from _runs(history)
    if block.error not in {"LockLost", "SessionLost"}:
        yield f"no loss was reported: {_ending(block)}"


def _is_refused(history: History) -> Iterator[str]:
    block = history.blocks[-1]
    if block.started is not None or block.error is None:
        yield "the work ran" if block.started else _ending(block)


def _is_refused_as(code: str, history: History) -> Iterator[str]:
    """The client must stop at the refusal, and must not report the work as done."""
    block = history.blocks[-1]
    yield from _is_refused(history)
    codes = [one.response.get("code") for one in history.acquires_of(block) if one.status]
    if codes[-1:] != [code] or codes.count(code) > 1 or block.error == "AlreadyDone":
        yield f"the responses were {codes}, and then: {_ending(block)}"


def _saves(history: History) -> Iterator[str]:
    yield from _runs(history)
    last = [call for call in _calls(history.blocks[-1], "save") if call.is_json][-1:]
    if not last or not last[0].is_acknowledged:
        yield f"the last save was not acknowledged: {last}"


def _releases(history: History) -> Iterator[str]:
    last = _calls(history.blocks[-1], "release")[-1:]
    if not last or not last[0].is_acknowledged:
        yield f"the last release was not acknowledged: {last}"


def _leaves_nothing(history: History) -> Iterator[str]:
    yield from _still_held(history, history.blocks[-1])


def _warns(history: History) -> Iterator[str]:
    if not history.warnings:
        yield "nothing was written to stderr"


def _is_quiet(history: History) -> Iterator[str]:
    yield from _runs(history)
    yield from (f"a warning without cause: {one}" for one in history.warnings)


def _names_location(history: History) -> Iterator[str]:
    if history.location not in history.blocks[-1].message:
        yield f"the error does not name {history.location}: {_ending(history.blocks[-1])}"


def _all_run(history: History) -> Iterator[str]:
    for number, block in enumerate(history.blocks, 1):
        if block.started is None:
            yield f"the work of block {number} never ran: {_ending(block)}"


def _only_last_is_skipped(history: History) -> Iterator[str]:
    *earlier, last = history.blocks
    yield from _all_run(replace(history, blocks=earlier))
    codes = [one.response.get("code") for one in history.acquires_of(last) if one.status]
    if last.started is not None:
        yield "the work ran again"
    elif "already_done" not in codes or last.error not in {None, "AlreadyDone"}:
        yield f"not skipped as done: {_ending(last)}"


def _recovers_soon(history: History) -> Iterator[str]:
    block = history.blocks[-1]
    yield from _runs(history)
    granted = min(one.responded for one in history.acquires_of(block) if one.grants)
    if block.started - granted > RECOVERY_S_MAX:
        yield f"the lock was unused for {block.started - granted:.0f} s after its grant"


def _goes_without_keys(history: History) -> Iterator[str]:
    if not any(one.found_key_table_full for one in history.exchanges):
        yield "no key was refused"
    for one in history.exchanges:
        if one.took_effect and one.key:
            yield f"the {one.phase} had a key, and the node had room for it"


def _keeps_its_slots(history: History) -> Iterator[str]:
    """Only the fault's phase counts: a release that overlaps an extension needs a second slot."""
    yield from _runs(history)
    struck = {one.phase for one in history.exchanges if one.fault}
    for one in history.exchanges:
        if one.phase in struck and (one.found_key_table_full or not one.numbered_call):
            yield f"the {one.phase} was not in a slot that the node knew: {one.key}, {one.status}"


def _keeps_its_promise(history: History) -> Iterator[str]:
    """The work may rely on every sample, so a later one must not end the lease earlier."""
    yield from _runs(history)
    ends = [at + left for at, left in history.blocks[-1].samples if left is not None]
    if ends and (lost_s := max(ends) - ends[-1]) > SAMPLE_DELAY_S_MAX:
        yield f"remaining() took back {lost_s:.2f} s"


def _leaves_a_dead_pool(history: History) -> Iterator[str]:
    """Attempts are counted, not timed. The second may follow a cancellation, not a timeout."""
    yield from _runs(history)
    for block in history.blocks:
        in_a_row: Counter[tuple[str, str]] = Counter()
        for one in history.exchanges_of(block):
            call = one.method, one.path
            in_a_row[call] = in_a_row[call] + 1 if one.fault == "forgotten" else 0
            if in_a_row[call] > 2 and one.phase != "other":
                yield f"{block.name} tried three forgotten connections in a row for its {one.phase}"


def _is_batched(phase: str, history: History) -> Iterator[str]:
    if not any(one.phase == phase for batch in history.batches() for one in batch):
        yield f"no {phase} was in a batch with others"


def _is_struck_in_a_batch(history: History) -> Iterator[str]:
    if not any(one.fault and one.batch for one in history.acquires_of(history.blocks[-1])):
        yield "the fault struck no batch with the block's acquire"


def _overtakes_a_batch(phase: str, history: History) -> Iterator[str]:
    """The order counts, not the time: the client must still have waited for the delayed batch."""
    delayed = [first for first, *_ in history.batches() if first.fault and first.delivered]
    own = [one for one in history.exchanges_of(history.blocks[-1]) if one.phase == phase]
    times = [one.delivered for one in own if one.took_effect and one.delivered]
    if not any(batch.at < at < batch.delivered for batch in delayed for at in times):
        yield f"no {phase} succeeded while a batch was delayed"


def _companions_succeed(history: History) -> Iterator[str]:
    if not history.companions:
        yield "there were no companions"
    for block in history.companions:
        if not (block.started and block.is_success) or history.holders.get(block.wanted[0]):
            yield f"a companion did not work and release: {_ending(block)}"


def _keeps_the_batch(history: History) -> Iterator[str]:
    if not any(first.fault and first.delivered for first, *_ in history.batches()):
        yield "the client hung up on the other calls of the batch"


def _leaves_the_lock_free(history: History) -> Iterator[str]:
    """A late request may get another grant than the last one that the block requested."""
    yield from (f"{one} is still held" for one in history.resources if history.holders.get(one))


def _prolongs_no_other_lock(history: History) -> Iterator[str]:
    yield from _runs(history)
    for resource, before_s in history.inherited_s.items():
        left_s = history.timeouts_s[resource]
        if resource not in history.resources and left_s > before_s:
            yield f"{resource} had {before_s} s left, and now has {left_s} s"


def _repeats_its_keys(history: History) -> Iterator[str]:
    struck = [one for one in history.exchanges if one.fault and one.batch]
    if not struck:
        yield "the fault struck no batch"
    for lost in struck:
        later = (one for one in history.exchanges if one.at > lost.at)
        keys = [one.key for one in later if (one.method, one.path) == (lost.method, lost.path)]
        if not lost.key or keys[:1] != [lost.key]:
            yield f"the {lost.phase} had the key {lost.key} in its batch, and then {keys}"


def _stops_batching(history: History) -> Iterator[str]:
    """Python's background extensions find out for themselves that batches are refused."""
    phases = [first.phase for first, *_ in history.batches()]
    if "acquire" not in phases or "release" in phases:
        yield f"the batches were {phases}, not only the refused acquires"


def _twin_succeeds(history: History) -> Iterator[str]:
    if not (history.twin and history.twin.started and history.twin.is_success):
        yield f"the twin did not work and succeed: {history.twin}"


def _twin_is_skipped(history: History) -> Iterator[str]:
    twin = history.twin
    if not twin or twin.started or not twin.ended or twin.error not in {None, "AlreadyDone"}:
        yield f"the twin was not skipped as done: {twin}"


def _resumes(history: History) -> Iterator[str]:
    if not history.blocks[-1].checkpoint_is_current:
        yield "the work had no checkpoint of its due time"


def _jobs_are(state: str, history: History) -> Iterator[str]:
    """Only the first lock of a group is a job."""
    expected = {block.wanted[0]: state for block in history.blocks if block.schedule}
    if not expected or history.jobs != expected:
        yield f"the jobs are {history.jobs}, not {expected}"


def _blames_the_clock(history: History) -> Iterator[str]:
    if "clock" not in history.blocks[-1].message:
        yield f"the error does not name the clock: {_ending(history.blocks[-1])}"
    if history.jobs:
        yield f"the refused start made a job: {history.jobs}"


EXPECTATIONS: dict[str, Check] = {
    "runs": _runs,
    "succeeds": _succeeds,
    "fails": _fails,
    "loses": _loses,
    "is refused": _is_refused,
    **{
        f"is refused as {code}": partial(_is_refused_as, code)
        for code in ("overdue", "attempts_exhausted")
    },
    "saves": _saves,
    "releases": _releases,
    "leaves nothing": _leaves_nothing,
    "warns": _warns,
    "is quiet": _is_quiet,
    "names Location": _names_location,
    "all run": _all_run,
    "only the last is skipped": _only_last_is_skipped,
    "recovers soon": _recovers_soon,
    "goes without keys": _goes_without_keys,
    "keeps its slots": _keeps_its_slots,
    "keeps its promise": _keeps_its_promise,
    "leaves a dead pool": _leaves_a_dead_pool,
    **{f"batches {phase}s": partial(_is_batched, phase) for phase in BATCHED_PHASES},
    "is struck in a batch": _is_struck_in_a_batch,
    "acquires past a batch": partial(_overtakes_a_batch, "acquire"),
    "extends past a batch": partial(_overtakes_a_batch, "extension"),
    "the companions succeed": _companions_succeed,
    "keeps the batch": _keeps_the_batch,
    "leaves the lock free": _leaves_the_lock_free,
    "prolongs no other lock": _prolongs_no_other_lock,
    "repeats its keys": _repeats_its_keys,
    "stops batching": _stops_batching,
    "the twin succeeds": _twin_succeeds,
    "the twin is skipped": _twin_is_skipped,
    "resumes": _resumes,
    **{f"job is {state}": partial(_jobs_are, state) for state in ("ok", "failed", "missed")},
    "blames the clock": _blames_the_clock,
}


def _started(history: History) -> list[Block]:
    return [block for block in history.blocks if block.started is not None]


def _scheduled(history: History) -> list[Block]:
    return [block for block in _started(history) if block.schedule]


def _has_worked(block: Block) -> bool:
    """Return whether the work said that it had succeeded."""
    return bool(block.releasing or (block.finished and not block.has_failed and not block.stopped))


def _calls(block: Block, phase: str) -> list[Call]:
    return [call for call in block.calls if call.phase == phase]


def _relied_until(block: Block) -> Iterator[float]:
    """Yield the end of each sample's promise, which the work's own release cuts short."""
    stops = [*block.releasing, block.finished or inf]
    for at, remaining in block.samples:
        if remaining != 0:
            yield min([at + (remaining or 0), *(stop for stop in stops if stop >= at)])


def _forced(history: History, block: Block) -> dict[str, float]:
    """Return the block's locks whose release was forced, and by when."""
    granted = history.grants_of(block).items()
    return {grant[0]: history.forced[grant] for grant in granted if grant in history.forced}


def _loss(history: History, block: Block, *, counts_forced: bool = True) -> str | None:
    """Return how the block is known to have lost a lock before its work was over."""
    over = min([*block.releasing, block.finished or inf])
    forced = _forced(history, block)
    for resource, at in forced.items():
        if counts_forced and at < over:
            return f"the release of {resource} was forced"
    for rival in history.rivals_of(block):
        is_excused = rival.resource in forced and not counts_forced
        if rival.at < over and rival.until >= block.started and not is_excused:
            return f"{rival.holder} had {rival.resource}"
    if any(at < over and remaining == 0 for at, remaining in block.samples):
        return "remaining() had been 0"
    return None


def _still_held(history: History, block: Block) -> Iterator[str]:
    for resource, fencing_token in history.grants_of(block).items():
        if fencing_token in history.holders.get(resource, ()):
            yield f"{resource} is still held"


def _unreleased(history: History, block: Block) -> Iterator[str]:
    yield from _still_held(history, block)
    if block.label and block.label not in history.labels_done:
        yield "the label is still open"


def _ending(block: Block) -> str:
    if block.ended is None:
        return "the block did not end"
    return f"{block.error}: {block.message.strip()}" if block.error else "it ended as a success"
