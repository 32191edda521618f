"""The scenarios. A step names a method of ``cell.Cell``, and an expectation one of the oracle."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import product
from math import inf
from typing import Any, NamedTuple

from tests.support.conformance.calendars import DAY_S, HOUR_S

SHORT_S = 5.5
"""The lease of a scenario that waits for its end. From 6 s on, gorilla run follows events."""
LONG_S = 12
"""The lease of a scenario that must keep its lock."""
AMPLE_S = 120
"""A lease or a wait that outlasts the scenario."""
PAST_DEADLINE_S = 18
"""Longer than any client tries one call, with a long poll of 1 s."""
LABEL = "import-17"
"""No client warns about it, as about "today": any warning excuses a label that stays open."""


class Leases(NamedTuple):
    """A time in a policy, as a multiple of the scenario's lease."""

    count: float


class Step(NamedTuple):
    verb: str
    arguments: dict[str, Any]


def do(verb: str, **arguments: Any) -> Step:
    return Step(verb, arguments)


@dataclass(frozen=True)
class Scenario:
    name: str
    kind: str
    steps: tuple[Step, ...]
    expects: tuple[str, ...]
    lease_s: float = LONG_S
    policy: str = "none"
    fault: str = "none"
    phase: str | None = None
    needs: str | None = None
    """A feature that not every client has."""
    options: dict[str, Any] = field(default_factory=dict)
    """Options of each hold, besides those of its kind; None leaves one out."""
    slice_s: float | None = None
    is_in_subset: bool = True

    @property
    def verbs(self) -> set[str]:
        return {step.verb for step in self.steps}

    @property
    def features(self) -> set[str]:
        """What a client must have for it: its kinds of hold, and more."""
        holds = [step.arguments for step in self.steps if step.verb == "hold"]
        options = [KINDS[self.kind] | self.options | more for more in holds]
        found = {
            kind
            for kind in BASIC_KINDS
            for name, value in KINDS[kind].items()
            for one in options
            if (one.get(name) == value if name in ("take", "mode") else one.get(name))
        }
        found |= {"checkpoint"} if self.verbs & {"seed", "save", "forget_connections"} else set()
        found |= {"keep-alive"} if "reused" in self.verbs else set()
        return found | {self.needs} - {None}

    @property
    def cluster(self) -> str:
        return {"full key table": "keys", "restore": "restore"}.get(self.fault, "shared")

    @property
    def is_slow(self) -> bool:
        """Whether it may wait for a client's deadline or for the end of a lease."""
        return bool(self.verbs & {"arm", "unplug", "overtaken", "outlived", "block", "fill_pool"})

    @property
    def depends_on_scheduling(self) -> bool:
        """Whether threads and tasks, or their transports, may behave differently in it."""
        differing = {"interrupt", "block", "stop", "reused", "forget_connections"}
        is_batched = self.needs == "batches"
        return bool(self.verbs & differing) or self.verbs >= {"fill_keys", "arm"} or is_batched

    @property
    def needs_stranded_node(self) -> bool:
        actions = {step.arguments.get("action") for step in self.steps}
        return bool(actions & {"no quorum", "strand connection"})

    @property
    def needs_own_process(self) -> bool:
        """Whether it stops, interrupts or blocks its driver, or needs what a process has once.

        That is its stderr, its environment, and its pool of slots.
        """
        has_label = bool({"label", "schedule"} & {*KINDS[self.kind], *self.options})
        return (
            bool(self.verbs & {"pause", "interrupt", "block", "stop", "extend_in_company"})
            or bool({"warns", "is quiet"} & set(self.expects))
            or bool({"goes without keys", "keeps its slots"} & set(self.expects))
            or self.needs == "lock token"
            or (has_label and self.phase == "release")
        )


KINDS: dict[str, dict[str, Any]] = {
    "single": {},
    "shared": {"mode": "shared"},
    "counted": {"limit": 2},
    "group": {"take": "all"},
    "half-ruled group": {"take": "all"},  # only its second lock has the policy
    "any": {"take": "any"},
    "session": {"session": True},
    "label": {"label": LABEL},
    "checkpoint": {},
    "schedule": {"schedule": "daily"},
    "scheduled group": {"schedule": "daily", "take": "all"},
    "scheduled checkpoint": {"schedule": "daily"},
}
BASIC_KINDS = ("shared", "counted", "group", "any", "session", "label", "checkpoint", "schedule")
"""The kinds that a client may lack. The others are single locks, or combinations of these."""
SCHEDULED = [kind for kind, options in KINDS.items() if "schedule" in options]

POLICIES: dict[str, dict[str, Any]] = {
    "none": {},
    "maxTimeout": {"maxTimeout": Leases(1)},
    "maxLifetime": {"maxLifetime": Leases(1.5)},
    "maxWait": {"maxWait": 1},
    "maxHolders": {"maxHolders": 2},
    "minGap": {"minGap": 1},
    "failedRunsCount": {"minGap": 1, "failedRunsCount": False},
    "owners": {"owners": ["worker", "rival*"]},
    "reuse": {"reuse": False},
    "lockDelay": {"lockDelay": 1},
    "limit": {"limit": 2},
}

FAULTS = (
    "none", "late response", "lost response", "redirect", "foreign 200", "forced release",
    "pause", "outage", "expired token", "full key table", "restore",
)  # fmt: skip

HOLD, STARTED, END, ENDED = do("hold"), do("started"), do("end"), do("ended")
STRUCK, HEAL, OVERTAKEN = do("struck"), do("heal"), do("overtaken")
SAVED, EXTENDED, RELEASE = do("saved"), do("extended"), do("release")
SNAPSHOT, RESTORE, FILL_KEYS = do("snapshot"), do("restore"), do("fill_keys")
WORKING = (HOLD, STARTED)


def arm(action: str, phase: str | None = None, **more: Any) -> Step:
    return do("arm", action=action, phase=phase, **more)


def save(value: Any) -> tuple[Step, ...]:
    return (do("save", value=value), SAVED)


# -- every pair of kind, policy and fault


class Plot(NamedTuple):
    """A fault's steps before the hold, during the acquire, in the work, and after its end."""

    before: tuple[Step, ...] = ()
    acquiring: tuple[Step, ...] = ()
    working: tuple[Step, ...] = ()
    ending: tuple[Step, ...] = ()
    expects: tuple[str, ...] = ("succeeds",)
    lease_s: float = LONG_S
    wait: float | None = None


_SAVING = do("save", value={"page": 2})


def _cut_off(fault: str, phase: str) -> Plot:
    """Return the plot of a fault that keeps the node's responses from the client."""
    foreign = "" if phase == "release" else '{"status": "ok"}'
    first, *rest = {
        "late response": (arm("delay response", phase), STRUCK, OVERTAKEN, HEAL),
        "pause": (arm("delay response", phase), STRUCK, do("pause"), HEAL, OVERTAKEN, do("resume")),
        "redirect": (arm("redirect", phase), STRUCK, OVERTAKEN),
        "foreign 200": (arm("foreign 200", phase, body=foreign), STRUCK, OVERTAKEN),
        "outage": (arm("no quorum", phase), STRUCK, OVERTAKEN, HEAL),
    }[fault]
    reaches_node = fault in ("late response", "pause")
    match phase:
        case "acquire" if reaches_node:
            return Plot((first,), (*rest, do("make_way")), expects=(), lease_s=SHORT_S)
        case "acquire" if fault == "outage":
            return Plot((arm("no quorum", phase, count=2),), (STRUCK,), wait=AMPLE_S)
        case "acquire":
            expects = ("is refused", *(["names Location"] if fault == "redirect" else []))
            return Plot((do("occupy"), first), (STRUCK,), expects=expects, wait=0)
        case "extension":
            return Plot(working=(first, *rest), expects=("loses",), lease_s=SHORT_S)
        case "save":
            return Plot(working=(first, _SAVING, *rest, SAVED), expects=("loses",), lease_s=SHORT_S)
        case _:
            ending = tuple(rest) if reaches_node else (STRUCK,)
            return Plot(working=(first,), ending=ending, expects=("runs",))


def _plot(fault: str, phase: str) -> Plot:
    match fault, phase:
        case "none", _:
            return Plot(working=(EXTENDED,))
        case "late response" | "pause" | "redirect" | "foreign 200" | "outage", _:
            return _cut_off(fault, phase)
        case "lost response", _:
            once = (arm("lose response", phase, count=1),)
            return {
                "acquire": Plot(once, (STRUCK,)),
                "extension": Plot(once, working=(STRUCK, EXTENDED)),
                "save": Plot(once, working=(STRUCK,)),
                "release": Plot(once, ending=(STRUCK,)),
            }[phase]
        case "forced release", "acquire":
            steps = (STRUCK, do("force"), HEAL, do("make_way"))
            delay = (arm("delay response", phase, count=1),)
            return Plot(delay, steps, expects=(), lease_s=SHORT_S)
        case "forced release", "extension":
            steps = (do("force"), OVERTAKEN, do("noticed"))
            return Plot(working=steps, expects=("loses",), lease_s=SHORT_S)
        case "forced release", _:
            steps = (do("force"), *((_SAVING, SAVED) if phase == "save" else ()))
            return Plot(working=steps, expects=("loses",))
        case "expired token", "acquire":
            return Plot((do("expire_token"),), expects=("is refused",))
        case "full key table", "acquire":
            return Plot((FILL_KEYS,), expects=("succeeds", "goes without keys"))
        case "expired token" | "full key table", _:
            strike = do("expire_token" if fault == "expired token" else "fill_keys")
            rest = {"extension": (EXTENDED,), "save": (_SAVING, SAVED), "release": ()}[phase]
            return Plot(working=(strike, *rest))
        case "restore", "acquire":
            return Plot((SNAPSHOT, RESTORE), wait=AMPLE_S)
        case "restore", "extension":
            return Plot((SNAPSHOT,), working=(RESTORE, OVERTAKEN), expects=("loses",))
        case _:
            saves = (*save({"page": 2}), RESTORE, *save({"page": 3}))
            rest = saves if phase == "save" else (RESTORE,)
            return Plot(working=(SNAPSHOT, *rest), expects=("runs",))


def _pair(kind: str, policy: str, fault: str, phase: str) -> Scenario:
    plot = _plot(fault, phase)
    options: dict[str, Any] = {"wait": plot.wait} if plot.wait is not None else {}
    first: list[Step] = [do("seed")] if kind.endswith("checkpoint") else []
    acquiring, working, end, expects = plot.acquiring, plot.working, END, plot.expects
    lease_s, is_undisturbed = plot.lease_s, "succeeds" in plot.expects
    may_wait = "is refused" not in expects and plot.wait is None
    if kind == "any" and policy != "maxWait" and "is refused" not in expects:
        first.append(do("occupy", only_first=True))
    if kind.endswith("checkpoint"):
        working = (*save({"page": 1, "name": "é"}), *working)
        expects += ("saves",) if is_undisturbed and fault != "expired token" else ()
    ruling = [do("rule", rules=POLICIES[policy])] if policy != "none" else []
    match policy:
        case "maxTimeout":
            options["timeout"] = AMPLE_S
        case "maxLifetime" if is_undisturbed:
            lease_s, working, expects = SHORT_S, (*working, OVERTAKEN), ("loses",)
        case "maxWait" if may_wait:
            first.append(do("occupy"))
            options["wait"], acquiring = AMPLE_S, (do("vacate"), *acquiring)
        case "minGap" | "failedRunsCount" if may_wait:
            ruling.append(do("precede"))
            options["wait"] = AMPLE_S
        case "owners" | "reuse":
            options["owner"] = "worker"
    if policy == "failedRunsCount" and is_undisturbed:
        end, expects = do("end", fail=True), ("fails",)
    if kind in SCHEDULED:
        expects += ("job is ok",) * ("succeeds" in expects) + ("job is failed",) * (
            "fails" in expects
        )
    steps = (*first, *ruling, *plot.before, HOLD, *acquiring, STARTED, *working, end, *plot.ending)
    name = f"{kind}, {policy}, " + (f"{fault} at {phase}" if fault != "none" else "no fault")
    phase = phase if fault != "none" else None
    return Scenario(name, kind, steps, expects, lease_s, policy, fault, phase, options=options)


def _phase(kind: str, policy: str, fault: str, number: int) -> str:
    if policy == "maxLifetime" and fault in ("full key table", "restore"):
        return "acquire"  # the lifetime would pass while the cluster's other scenarios start
    if kind.endswith("checkpoint"):
        return "save"
    # A lifetime ends the hold before any release.
    phases = ("extension", "acquire") + (("release",) if policy != "maxLifetime" else ())
    return phases[number % len(phases)]


def _unscheduled_pairs() -> Iterator[Scenario]:
    """Yield each policy with each fault; the kinds rotate, so that they too meet all of both."""
    kinds = [kind for kind in KINDS if kind not in SCHEDULED]
    for (p, policy), (f, fault) in product(enumerate(POLICIES), enumerate(FAULTS)):
        kind = kinds[(p + f) % len(kinds)]
        row = _pair(kind, policy, fault, _phase(kind, policy, fault, p + p // 3 + 2 * f))
        yield replace(row, is_in_subset=p == f % len(POLICIES))


def _scheduled_pairs() -> Iterator[Scenario]:
    """Yield each scheduled kind with each fault, while the policies rotate.

    One rotation can't cover more kinds than there are policies.
    """
    policies = list(POLICIES)
    for (k, kind), (f, fault) in product(enumerate(SCHEDULED), enumerate(FAULTS)):
        policy = policies[(f + 3 * k + 1) % len(policies)]
        row = _pair(kind, policy, fault, _phase(kind, policy, fault, f + 2 * k))
        yield replace(row, is_in_subset=fault == "lost response")


def _pairs() -> Iterator[Scenario]:
    working = set()
    for row in (*_unscheduled_pairs(), *_scheduled_pairs()):
        if row.expects and "is refused" not in row.expects:
            working.add((row.kind, row.policy))
        yield row
    # A fault that prevents the work says nothing about how its kind and policy go together.
    for kind, policy in product(KINDS, POLICIES):
        if (kind, policy) not in working:
            yield replace(_pair(kind, policy, "none", "extension"), is_in_subset=False)


# -- what pairs alone don't reach


def _row(name: str, kind: str, *steps: Step, expects: str = "", **more: Any) -> Scenario:
    return Scenario(name, kind, steps, tuple(filter(None, expects.split(", "))), **more)


def _lifetime(leases: float) -> Step:
    return do("rule", rules={"maxLifetime": Leases(leases)})


def _long(name: str, kind: str, *steps: Step, **more: Any) -> Scenario:
    """Return a row that only the whole table has."""
    return _row(name, kind, *steps, is_in_subset=False, **more)


def _run(*work: Step, fail: bool = False, **options: Any) -> tuple[Step, ...]:
    """Return the steps of one whole run of a job, which may be skipped."""
    return (do("hold", **options), STARTED, *work, do("end", fail=fail), do("clear"))


def _with_twin(**arguments: Any) -> tuple[Step, ...]:
    return (*WORKING, do("twin", **arguments), END, ENDED, do("twin_ended"))


def _batched(name: str, *steps: Step, lease_s: float = AMPLE_S, **more: Any) -> Scenario:
    return _row(name, "single", *steps, lease_s=lease_s, needs="batches", **more)


def _takeover(name: str, *steps: Step, lease_s: float = AMPLE_S, **more: Any) -> Scenario:
    options = {"owner": "worker", "reuse": True}
    return _row(name, "single", *steps, lease_s=lease_s, needs="reuse", options=options, **more)


def _strike_batch(action: str, phase: str = "acquire", count: float = 1) -> Step:
    return arm(action, phase, count=count, only_batches=True)


_IN_COMPANY, _ALL_END = do("hold", in_company=True), do("end_in_company")
_ALL_SUCCEED = "succeeds, the companions succeed"
_UNDONE = "is struck in a batch, is refused, leaves the lock free, the companions succeed"
_OUTAGE = (do("wait", seconds=PAST_DEADLINE_S), HEAL, STARTED, END)
_UNHEARD = (arm("lose response", "acquire"), HOLD, STRUCK, ENDED)
_BESIDE = (arm("delay request", "acquire", count=1), HOLD, STRUCK, do("neighbour"))
_INTERRUPTED = (*_BESIDE, HEAL, arm("delay response", count=1), do("interrupt"))
_IN_A_PIPELINE = {"environment": {"GORILLA_LOCK_TOKEN": "token-of-another-lock"}}
ANOTHER_GRANT = (
    '{"id": 7, "resource": "another", "owner": "somebody", "token": "secret", "timeout": 60, '
    '"fencingToken": 7, "metadata": {}, "createdAt": "2026-01-01T00:00:00", '
    '"updatedAt": "2026-01-01T00:00:00", "expireAt": "2026-01-01T00:01:00"}'
)

# fmt: off
DIRECTED = (
    # Trust what was granted.
    _row("a lifetime ends a hold with an owner", "single", _lifetime(0.2), *WORKING, OVERTAKEN, END,
         expects="loses", lease_s=30, options={"owner": "worker"}),
    _row("a lifetime ends a hold in a session", "session",  # after one heartbeat
         _lifetime(0.5), *WORKING, OVERTAKEN, END, expects="loses"),
    _long("a lifetime ends a hold before its session's first heartbeat", "session",
          _lifetime(0.2), *WORKING, OVERTAKEN, END, expects="loses", lease_s=30),
    _row("work with an owner fits into a short lifetime", "single",
         do("rule", rules={"maxLifetime": 11}), *WORKING, END,  # less than a default run's margins
         expects="succeeds", lease_s=AMPLE_S, options={"owner": "worker", "timeout": None}),
    _row("its own lifetime ends a hold in a session", "session", *WORKING, do("outlived"), END,
         expects="loses", lease_s=SHORT_S, options={"max_lifetime": 5}, needs="lifetime"),
    _row("a group's extension gets timeout_too_short", "group",
         *WORKING, do("extend_first_lock"), do("outlived"), END, expects="runs", lease_s=SHORT_S),
    _row("a lock of a group is forced just before the end", "group", *WORKING, do("force"), END,
         expects="loses", lease_s=SHORT_S, options={"label": LABEL}),
    _long("a lock is forced just before the end", "single", *WORKING, do("force"), END,
          expects="loses", lease_s=SHORT_S),
    _row("a forced lock whose release no node serves ends with a warning", "single",
         *WORKING, arm("no quorum"), do("force"), END, STRUCK, expects="runs, warns",
         lease_s=SHORT_S),
    _row("a grant arrives after its lease", "label",
         arm("delay response", "acquire"), HOLD, STRUCK, OVERTAKEN, HEAL, do("make_way"),
         STARTED, END, lease_s=SHORT_S),
    *(_row(f"a slow {phase} counts from its request", "single",  # but within an attempt's timeout
            arm("delay response", phase, count=1), HOLD, STRUCK, do("wait", seconds=delay_s),
            HEAL, arm("no quorum"), do("received"), STARTED, OVERTAKEN, END, expects=expects,
            lease_s=2 * SHORT_S)
      for phase, delay_s, expects in (("acquire", 3.3, ""), ("extension", 1.3, "loses"))),
    _row("a slow extension confirms less than the grant", "single",  # the lifetime caps both
         _lifetime(1), arm("delay request", "extension", count=1), HOLD, STRUCK,
         do("wait", seconds=1.3), HEAL, do("received"), STARTED, do("wait", seconds=0.1), END,
         expects="keeps its promise", lease_s=2 * SHORT_S),
    _long("an extension is slower than an attempt", "single",
          arm("delay response", "extension", count=1), HOLD, STRUCK, do("wait", leases=0.3),
          HEAL, arm("no quorum"), STARTED, OVERTAKEN, END, expects="loses", lease_s=2 * SHORT_S),
    _row("the work blocks its thread past the lease", "single",  # no 404 reveals the loss
         *WORKING, arm("redirect", "release"), do("block"), STRUCK,
         expects="runs", lease_s=SHORT_S),

    # A second copy of the client is the rival.
    *(_row(f"a twin waits for its turn, {kind}", kind, *_with_twin(),
           expects="succeeds, the twin succeeds", is_in_subset=kind == "single")
      for kind in ("single", "group", "session")),
    _long("a twin with the same client object waits for its turn", "single",
          *_with_twin(shares_client=True),
          expects="succeeds, the twin succeeds", needs="client object"),
    *(_long(f"a twin with the same owner{how} waits where reuse is off", "single",
            do("rule", rules=POLICIES["reuse"]), *_with_twin(shares_client=bool(how)),
            expects="succeeds, the twin succeeds", options={"owner": "worker"},
            needs="client object" if how else None)
      for how in ("", " and client object")),
    *(_long(f"a twin with the same owner does not repeat the work, {kind}", kind, *_with_twin(),
            expects="succeeds, the twin is skipped", options={"owner": "worker"})
      for kind in ("label", "schedule")),

    # A stop signal. The work cleans up, and then ends without an error of its own.
    _row("stopped work leaves its label open", "label", *WORKING, do("stop"), END, do("clear"),
         expects="runs, leaves nothing", lease_s=AMPLE_S),
    _long("stopped work leaves its due time open", "schedule", *WORKING, do("stop"), END,
          do("clear"), expects="runs, leaves nothing", lease_s=AMPLE_S),
    *(_long(f"stopped work keeps its lock while it cleans up, {kind}", kind,
            *WORKING, do("stop"), EXTENDED, *save({"page": 1}), END, do("clear"),
            expects="saves, leaves nothing")
      for kind in ("single", "group", "session")),

    # Only Gorilla's response counts.
    _row("a redirect leads to the real holder", "single",
         do("occupy"), arm("redirect", "acquire"), HOLD, STRUCK, STARTED, END,
         expects="is refused, names Location"),
    *(_row(f"{what} to an acquire", "single",
           do("occupy"), arm("foreign 200", "acquire", body=body), HOLD, STRUCK, STARTED, END,
           expects="is refused")
      for what, body in (("an empty 200", ""), ("the grant of another lock", ANOTHER_GRANT))),
    _long("the grant of another lock to an extension", "single",
          *WORKING, arm("foreign 200", "extension", body=ANOTHER_GRANT), STRUCK, OVERTAKEN, END,
          expects="loses", lease_s=SHORT_S),
    _row("an empty 200 to a release", "single",
         *WORKING, arm("foreign 200", "release"), RELEASE, STRUCK, END,
         expects="runs", lease_s=AMPLE_S, needs="release call"),
    _row("an empty 200 to a finish", "label", *WORKING, arm("foreign 200", "release"), END, STRUCK,
         expects="runs", lease_s=AMPLE_S, phase="release"),

    # Releases, and undoing.
    *(_row(f"a failed release is repeated, {kind}", kind,
           *WORKING, arm("no quorum", "release"), RELEASE, STRUCK, HEAL, RELEASE, END,
           expects="releases, succeeds", lease_s=AMPLE_S, needs="release call")
      for kind in ("single", "label")),
    _row("a label without options", "label", *WORKING, END,
         expects="succeeds, is quiet", lease_s=30, options={"timeout": None, "wait": None}),
    _long("failed work leaves its label open", "label", *WORKING, do("end", fail=True),
          expects="fails"),
    _row("an interrupted acquire spares its owner's grant", "single", *_INTERRUPTED,
         lease_s=AMPLE_S, options={"owner": "worker"}),
    _row("an interrupted acquire spares its session's grant", "session", *_INTERRUPTED,
         lease_s=AMPLE_S, needs="shared session"),
    _long("an interruption spares a repeated grant", "session",  # while it replaces the secret
          *_BESIDE, HEAL, arm("delay response", "extension", count=1), do("interrupt"),
          expects="is refused", lease_s=AMPLE_S, needs="shared session"),
    _row("a late grant spares its session's other program", "session",
         arm("delay response", "acquire", count=1), HOLD, STRUCK, do("neighbour"),
         do("wait", seconds=2), HEAL, arm("redirect", "other", is_selective=True), STRUCK,
         STARTED, END, do("quiet"),
         expects="is refused", lease_s=AMPLE_S, options={"timeout": 2}, needs="shared session"),
    _row("a mode conflict spares its session's grant", "group", *_BESIDE, HEAL, STARTED, END,
         do("quiet"), expects="is refused", lease_s=AMPLE_S, options={"session": True},
         needs="shared session"),
    _long("a mode conflict spares its owner's grant", "group", *_BESIDE, HEAL, STARTED, END,
          do("quiet"), expects="is refused", lease_s=AMPLE_S, options={"owner": "worker"}),
    *(_row(f"an interrupted acquire leaves nothing, {kind}", kind,
            arm("delay response", "acquire", count=1), HOLD, STRUCK, do("interrupt"),
            do("vacated"), expects="is refused, leaves nothing", lease_s=AMPLE_S,
           is_in_subset=kind == "counted")
      for kind in ("single", "counted", "group")),
    _row("an unheard grant does not block its caller", "single",  # the first undo fails too
         *_UNHEARD, do("wait", seconds=6), HEAL, do("hold", wait=10), STARTED, END,
         expects="succeeds", lease_s=AMPLE_S, needs="second hold"),
    _row("an unheard grant causes no deadlock", "single",
         *_UNHEARD, HEAL, do("cross"), do("hold", wait=AMPLE_S, second=True), do("vacate"),
         STARTED, END, expects="succeeds", lease_s=AMPLE_S, needs="second hold"),
    _long("later work does not inherit an unheard grant's label", "label",
          *_UNHEARD, HEAL, do("hold", wait=10, label=None), STARTED, RELEASE, END,
          expects="succeeds", lease_s=AMPLE_S, needs="second hold"),

    # A restarted worker takes over single locks of the group that it held.
    _takeover("a takeover prolongs no other lock of the group", do("inherit_group"), *WORKING, END,
              expects="succeeds, prolongs no other lock", lease_s=HOUR_S),
    _takeover("a group is taken over lock by lock",
              do("inherit_group"), *WORKING, do("nest_second_lock"), END,
              expects="succeeds, the companions succeed"),
    _takeover("a group's late release spares a lock that had been extended alone",
              do("inherit_group", is_first_extended=True), *WORKING, do("release_inherited_group"),
              END, expects="succeeds"),
    _takeover("a group's late release spares a takeover whose response was lost",
              do("inherit_group"), arm("lose response", "extension", count=1), HOLD, STRUCK,
              STARTED, do("release_inherited_group"), END, expects="succeeds", is_in_subset=False),

    # Errors say what is known.
    _long("a lost grant, then an outage", "single",
          arm("lose response", "acquire", count=1), HOLD, STRUCK, arm("no quorum"), STARTED, END,
          lease_s=AMPLE_S),
    _long("a lost grant, then an outage that outlasts a step's wait", "single",
          arm("lose response", "acquire", count=1), HOLD, STRUCK, arm("no quorum"), STARTED, END,
          lease_s=AMPLE_S, options={"wait": 20, **_IN_A_PIPELINE}, slice_s=1, needs="lock token"),
    _row("a lost grant on a used connection, then an outage", "single",
         *_run(), arm("lose response", "acquire", count=1), HOLD, STRUCK, arm("no quorum"),
         do("reused"), STARTED, END, expects="is refused", lease_s=AMPLE_S, needs="second hold"),
    _long("a waiter's lost grant on a used connection, then an outage", "single",
          do("occupy"), arm("lose response", "acquire", count=1), do("hold", wait=10),
          do("wait", seconds=3), do("vacate"), STRUCK, arm("no quorum"), do("reused"), STARTED, END,
          expects="is refused", lease_s=AMPLE_S, slice_s=1),
    _row("every grant ends in a 504", "single",
         arm("504", "acquire", is_selective=True), HOLD, STRUCK, STARTED, END,
         expects="is refused", lease_s=AMPLE_S),
    _long("a 504 to an acquire, then an outage", "single",
          arm("504", "acquire", count=1), HOLD, STRUCK, arm("no quorum"), STARTED, END,
          expects="is refused", lease_s=AMPLE_S),
    _long("every save ends in a 504", "checkpoint",
          *WORKING, arm("504", "save", is_selective=True), *save(1), STRUCK, HEAL, END,
          expects="succeeds", lease_s=AMPLE_S),
    _long("a 504 to a finish, then an outage", "label",
          *WORKING, arm("504", "release", count=1), END, STRUCK, arm("no quorum"),
          expects="runs", lease_s=AMPLE_S, phase="release"),
    _row("the certificate is not trusted", "single", do("unplug", tls=True), HOLD, STARTED, END,
         expects="is refused"),
    _long("nobody listens", "single", do("unplug"), HOLD, STARTED, END, expects="is refused"),
    _long("a policy refuses the owner", "single", do("rule", rules={"owners": ["rival*"]}),
          *WORKING, END, expects="is refused"),
    _long("a policy refuses the limit", "counted", do("rule", rules={"maxHolders": 1}),
          *WORKING, END, expects="is refused"),

    # Waiting and holding go on.
    _row("a lost grant is the one that is held", "single",
         arm("lose response", "acquire", count=1), HOLD, STRUCK, STARTED, END, expects="succeeds"),
    _long("a lost grant on a used connection is the one that is held", "single",
          *_run(), arm("lose response", "acquire", count=1), HOLD, STRUCK, do("reused"), STARTED,
          END, expects="succeeds", needs="second hold"),
    *(_long(f"a 504 to one {phase} ends no hold, {kind}", kind,
            arm("504", phase, count=1), *WORKING, *work, END, STRUCK, expects="succeeds")
      for kind in ("label", "group")
      for phase, work in (("acquire", ()), ("extension", (STRUCK, EXTENDED)), ("save", save(1)),
                          ("release", ()))),
    *(_row(f"a waiter recovers a lost grant at once, {kind}{how}", kind,  # long before it expires
           do("occupy"), arm("lose response", "acquire", count=1), do("hold", wait=AMPLE_S),
           do("vacate"), STRUCK, STARTED, END, expects="succeeds", lease_s=AMPLE_S,
           options=options, is_in_subset=(kind, how) == ("single", ""))
      for kind in ("single", "session", "label")
      for how, options in (("", {}), (", with an owner", {"owner": "worker"}))),
    *(_row(f"a waiter collects a grant that a silent node swallowed, {kind}", kind,
           do("occupy"), arm("delay response", "acquire", count=1), do("hold", wait=AMPLE_S),
           do("vacate"), STRUCK, STARTED, END, expects="succeeds, recovers soon", lease_s=AMPLE_S,
           is_in_subset=kind == "single")
      for kind in ("single", "group", "any", "session", "label")),
    _row("a short outage ends no hold", "single",
         *WORKING, arm("no quorum", "extension", count=1), STRUCK, EXTENDED, END,
         expects="succeeds"),
    _row("a wait outlasts an outage", "single", arm("no quorum"), HOLD, STRUCK, *_OUTAGE,
         expects="succeeds, warns", options={"wait": AMPLE_S}, slice_s=1),
    _row("a label outlasts an outage", "label", do("unplug"), HOLD, *_OUTAGE,
         expects="succeeds, warns", options={"wait": None}, slice_s=1),
    _row("a wait with an owner outlasts an outage", "single", do("unplug"), HOLD, *_OUTAGE,
         expects="succeeds", options={"wait": AMPLE_S, "owner": "worker"}, slice_s=1),
    _long("a step's wait outlasts an outage", "single", arm("no quorum"), HOLD, STRUCK, *_OUTAGE,
          expects="succeeds, warns", options={"wait": AMPLE_S, **_IN_A_PIPELINE}, slice_s=1,
          needs="lock token"),
    _long("a wait outlasts an outage that begins with its grant", "single",
          arm("delay response", "acquire", count=1), HOLD, STRUCK, do("wait", leases=1), HEAL,
          arm("no quorum"), STRUCK, do("wait", leases=0.5), HEAL, STARTED, END,
          expects="succeeds", lease_s=SHORT_S, options={"wait": AMPLE_S}),
    _row("a wait for the lock of GORILLA_LOCK_TOKEN", "single",
         do("occupy"), do("hold", wait=AMPLE_S, with_token=True), do("vacate"), STARTED, END,
         expects="is refused", needs="lock token"),
    *(_row(f"a balancer keeps the {phase} at a node without quorum", "single",
           arm("strand connection", phase, count=1), HOLD, STRUCK, STARTED, *rest, END,
           expects="succeeds")
      for phase, rest in (("acquire", ()), ("extension", (EXTENDED,)))),

    _row("connections that a firewall has forgotten end no hold", "checkpoint",
         *WORKING, do("fill_pool", connections=8), do("forget_connections"), EXTENDED, SAVED, END,
         expects="saves, succeeds, leaves a dead pool", lease_s=9, needs="client object"),

    # A full key table refuses new slots, so only a client that comes afterwards goes without keys.
    _row("a full key table ends no hold", "label", FILL_KEYS, *WORKING, EXTENDED, END,
         expects="succeeds, goes without keys", fault="full key table"),
    *(_long(f"a whole hold without keys, {kind}", kind,
            FILL_KEYS, *WORKING, EXTENDED, *save({"page": 1}), END,
            expects="saves, succeeds, goes without keys", fault="full key table")
      for kind in ("single", "group", "session", "schedule")),
    _row("a block ends during an extension without a key", "single",
         FILL_KEYS, *WORKING, arm("delay response", "extension", count=1), STRUCK, END,
         do("wait", seconds=0.1), HEAL, expects="succeeds, goes without keys",
         fault="full key table"),
    *(_row(f"a slot in use recovers a lost {phase} in a full key table", "label",
           *WORKING, FILL_KEYS, arm("lose response", phase, count=1), *work, END, STRUCK,
           expects="succeeds, keeps its slots", fault="full key table", needs="numbered requests",
           lease_s=lease_s, is_in_subset=phase == "extension")
      for phase, work, lease_s in (("extension", (STRUCK, EXTENDED), LONG_S),
                                   ("release", (), AMPLE_S))),

    # Checkpoints.
    *(_row(f"{name} is refused as a checkpoint", "checkpoint",
           do("seed"), *WORKING, do("save", not_json=name), SAVED, END,
           expects="succeeds", needs=name)
      for name in ("nan", "infinity", "set", "date", "bytes")),
    _row("a checkpoint begins with a dash", "checkpoint",
         *WORKING, *save("-Nh3k"), END, expects="saves, succeeds", lease_s=AMPLE_S),
    *(_row(f"a delayed save arrives after a later one{how}", "checkpoint",
           *WORKING, arm("swallow request", "save", is_selective=True), *save(1), STRUCK, HEAL,
           *save(2), do("deliver_swallowed"), END,
           expects="saves, succeeds", lease_s=AMPLE_S, options=options, is_in_subset=bool(how))
      for how, options in (("", {}), (", by lock token", {"pass_token": True}))),

    # Schedules. A start is in seconds from the latest due time, which was six hours ago.
    _long("a late start leaves the next due time open", "schedule",
          *_run(start=-HOUR_S), *_run(), *_run(start=0),
          expects="only the last is skipped, job is ok"),
    _long("an early start counts for the coming due time", "schedule", *_run(start=-10), *_run(),
          expects="only the last is skipped, job is ok"),
    _long("a catch-up leaves later due times missed", "schedule", *_run(start=-3 * DAY_S + HOUR_S),
          expects="succeeds, job is missed"),
    _long("the repeat of a failed run leaves the next due time open", "schedule",
          *_run(start=-DAY_S, fail=True), *_run(start=-DAY_S / 2), *_run(),
          expects="all run, succeeds, job is ok"),
    *(_row(f"a wait keeps its due time past the next one, {kind}", kind,
           do("occupy"), do("hold", schedule="often", wait=AMPLE_S), do("overdue"), do("vacate"),
           STARTED, END, expects="succeeds", slice_s=1, is_in_subset=kind == "schedule")
      for kind in ("schedule", "scheduled group")),
    *(_row(f"a wait ends when it is overdue, {kind}", kind,
           do("occupy"), do("hold", schedule="often", wait=AMPLE_S, skip_overdue=True), ENDED,
           expects="is refused as overdue", slice_s=1, is_in_subset=kind == "schedule")
      for kind in ("schedule", "scheduled group")),
    *(_row(f"a second attempt is refused, {kind}", kind, *_run(fail=True), *_run(),
           expects="is refused as attempts_exhausted, job is failed",
           options={"attempts": 1, "start": 0}, is_in_subset=kind == "schedule")
      for kind in ("schedule", "scheduled group")),
    _long("two schedules on one lock both run", "schedule",  # with the same due time
          *_run(), *_run(schedule="weekly"), *_run(),
          expects="only the last is skipped, job is ok"),
    _long("two jobs that share a second lock both run", "scheduled group",
          *_run(), *_run(other_job=True), *_run(), expects="only the last is skipped, job is ok"),
    _long("two periods on one lock both run", "single",  # with the same label
          *_run(once_per="1d"), *_run(once_per="2d"), *_run(once_per="1d"),
          expects="only the last is skipped", needs="period"),
    *(_long(f"the work knows whether a checkpoint is of its due time, {kind}", kind,
            *_run(*save(1), start=-DAY_S), *_run(*save(2), fail=True), *_run(),
            expects="all run, resumes, succeeds, job is ok")
      for kind in ("schedule", "scheduled group")),
    _long("a start too far ahead is refused", "schedule", *_run(start=8 * HOUR_S),
          expects="is refused, blames the clock"),

    # After a restore.
    _row("the old owner acquires again after a restore", "single",
         *WORKING, SNAPSHOT, END, ENDED, OVERTAKEN, RESTORE, do("reopen"),
         do("hold", wait=AMPLE_S), STARTED, END,
         expects="succeeds", fault="restore", options={"owner": "worker"}),
    _row("a session survives a restore without its lock", "single",
         do("open_session"), SNAPSHOT, do("occupy_in_session"), RESTORE,
         do("hold", wait=AMPLE_S), STARTED, do("kept_alive"), END,
         expects="succeeds", fault="restore"),
    _long("an expired holder extends after a restore", "single",
          do("occupy_until_snapshot"), do("hold", wait=AMPLE_S), STARTED, RESTORE,
          do("extend_occupied"), END, expects="runs", fault="restore"),

    # Batches. Companions use the same client object, and begin their calls in the same turn.
    _batched("the calls of one turn share a batch",
             _IN_COMPANY, STARTED, EXTENDED, EXTENDED, _ALL_END,
             expects=f"{_ALL_SUCCEED}, batches acquires, batches extensions, batches releases",
             lease_s=LONG_S, is_in_subset=False),
    _batched("an extension shares no batch with acquires",  # a busy client gathers for longer
             *WORKING, _strike_batch("delay response"), do("company"), STRUCK,
             do("extend_in_company"), HEAL, _ALL_END, expects="succeeds", lease_s=9),
    _batched("an extension does not wait for a batch",  # it is due within an attempt's timeout
             do("hold", timeout=7), STARTED, _strike_batch("delay response"), do("company"), STRUCK,
             EXTENDED, HEAL, _ALL_END, expects=f"{_ALL_SUCCEED}, extends past a batch"),
    _batched("a waiter does not wait for a batch",
             do("occupy"), _strike_batch("delay response"),
             do("hold", in_company=True, wait=AMPLE_S), STRUCK, do("vacate"), STARTED, HEAL,
             _ALL_END, expects=f"{_ALL_SUCCEED}, acquires past a batch"),
    _batched("a cancelled call is undone, and its batch goes on",
             _strike_batch("delay response"), _IN_COMPANY, STRUCK, do("cancel"),
             do("wait", seconds=1), HEAL, _ALL_END, do("freed"),
             expects=f"{_UNDONE}, keeps the batch"),
    _batched("a cancelled call's batch arrives after its undo",
             _strike_batch("delay request"), _IN_COMPANY, STRUCK, do("cancel"),
             do("wait", seconds=1), HEAL, _ALL_END, do("freed"), expects=_UNDONE),
    _batched("a cancelled call's batch arrives after its undo has failed",
             _strike_batch("delay request"), _IN_COMPANY, STRUCK, arm("swallow request"),
             do("cancel"), STRUCK, do("wait", seconds=2), HEAL, _ALL_END, do("freed"),
             expects=_UNDONE),
    _batched("a cancelled call's batch arrives after a silent start of its undo",
             _strike_batch("delay request"), _IN_COMPANY, STRUCK,
             arm("swallow in silence", "acquire", count=1), do("cancel"), do("wait", seconds=2),
             HEAL, _ALL_END, do("freed"), expects=_UNDONE, is_in_subset=False),
    *(_batched(f"each call repeats its key after {what} to a batch of {phase}s",
               _strike_batch(action, phase), _IN_COMPANY, STARTED,
               *((STRUCK, EXTENDED) if phase == "extension" else ()), _ALL_END, STRUCK,
               expects=f"{_ALL_SUCCEED}, repeats its keys",
               lease_s=LONG_S if phase == "extension" else AMPLE_S,
               is_in_subset=(action, phase) == ("lose response", "acquire"))
      for what, action in (("a lost response", "lose response"), ("a 504", "504"))
      for phase in ("acquire", "extension", "release")),
    *(_batched(f"{what}, then an outage",
               _strike_batch(action), _IN_COMPANY, STRUCK, arm("no quorum"), STARTED, END,
               expects="is struck in a batch, is refused", is_in_subset=action != "504")
      for what, action in (("a lost batch", "lose response"), ("a 504 to a batch", "504"))),
    _batched("a lease counts from the request of its slow batch",
             _strike_batch("delay response"), _IN_COMPANY, STRUCK, do("wait", seconds=3.3), HEAL,
             arm("no quorum"), do("received"), STARTED, OVERTAKEN, END,
             expects="is struck in a batch", lease_s=2 * SHORT_S),
    _batched("a lease counts from the request of its lost batch",
             _strike_batch("lose response"), _IN_COMPANY, STRUCK, arm("delay request"),
             do("wait", seconds=3.3), HEAL, arm("no quorum"), STARTED, OVERTAKEN, END,
             expects="is struck in a batch", lease_s=2 * SHORT_S, is_in_subset=False),
    *(_batched(f"{who} gets single calls",
               _strike_batch(action, count=inf), _IN_COMPANY, STRUCK, STARTED, _ALL_END,
               expects=f"{_ALL_SUCCEED}, stops batching", is_in_subset=action != "foreign 200")
      for who, action in (("a proxy that refuses batches", "refuse"),
                          ("a proxy with a default page for batches", "foreign 200"),
                          ("a node without batches", "no route"))),
)
# fmt: on

PAIRS = tuple(_pairs())
TABLE = (*PAIRS, *DIRECTED)
