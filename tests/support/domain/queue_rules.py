"""The reference model's rules for held locks, sessions and policies; see also ``queue_model``."""

from typing import Any

from gorilla.domain import commands as c
from gorilla.domain.limits import NEVER_MS
from gorilla.domain.versions import KEPT_GROUP_SECRETS_LEVEL, POLICY_LIMITS_LEVEL
from tests.support.domain.lock_model import kept_ms, shown_ms
from tests.support.domain.queue_state import BOUNDS, Answer, Hold, Session, State, answer, owner

Given = tuple[Answer, Any]
"""An answer, and (lock, secret) of each lease in it, or the id of the session in it."""

NOT_FOUND: Given = (answer("NotFound"), ())


def outcome_without_leases(name: str, *rest: Any, left: int | None = None) -> Given:
    return answer(name, *rest, left=left), ()


class Rules(State):
    """The model's rules for every command except acquires and claims."""

    def rule(self, command: c.UnkeyedCommand) -> Given:
        match command:
            case c.Release() | c.UndoGrant() | c.ReleaseAll() | c.ReleaseAfterFailure():
                return self.release(command)
            case c.Renew() | c.RenewAll():
                return self.renew(command)
            case c.LeaveQueue():
                return self.hang_up(command)
            case c.OpenSession() | c.KeepSessionAlive() | c.EndSession():
                return self.apply_session_command(command)
            case c.ForceRelease() | c.ForceReleaseOne() | c.AskRelease():
                return self.force_or_ask_release(command)
        return self.administer(command)

    def administer(self, command: c.UnkeyedCommand) -> Given:
        if isinstance(command, c.RecordMembers):
            return self.note_members(command)
        if isinstance(command, c.LiftGap):
            return self.lift(command)
        assert isinstance(command, c.SetPolicy | c.DropPolicy)
        before = {lock: self.policy(lock).gap_ms for lock in self.cooling}
        prefix = command.prefix if isinstance(command, c.DropPolicy) else command.policy.prefix
        capacity = (self.most(prefix), self.policy(prefix).limit)
        given = self.change_policy(command)
        is_changed = capacity != (self.most(prefix), self.policy(prefix).limit)
        if is_changed and self.version >= POLICY_LIMITS_LEVEL:
            self.end_deadlocked_waits(prefix)
        for lock, gap_ms in before.items() if self.version > 1 else ():
            longer_ms = abs(self.policy(lock).gap_ms) - abs(gap_ms)
            self.cool(lock, self.cooling[lock] + longer_ms)
        return given

    def change_policy(self, command: c.SetPolicy | c.DropPolicy) -> Given:
        if isinstance(command, c.DropPolicy):
            rest = [each for each in self.policies if each.prefix != command.prefix]
            if len(rest) == len(self.policies):
                return NOT_FOUND
            self.policies = rest
            return outcome_without_leases("Done", True)
        policy = command.policy
        rest = [each for each in self.policies if each.prefix != policy.prefix]
        if policy in self.policies:
            return outcome_without_leases("Done", False)
        if len(rest) >= BOUNDS.policies:
            return outcome_without_leases("LimitReached", "policies_max")
        self.policies = [*rest, policy]
        return outcome_without_leases("Done", True)

    def lift(self, command: c.LiftGap) -> Given:
        if not self.is_cooling(command.lock):
            return NOT_FOUND
        del self.cooling[command.lock]
        self.tokens += 1
        self.note("GapLifted", command.lock, command.by, self.tokens)
        return outcome_without_leases("Done", True)

    def force_or_ask_release(
        self, command: c.ForceRelease | c.ForceReleaseOne | c.AskRelease
    ) -> Given:
        holds = self.on(command.lock)
        if isinstance(command, c.ForceReleaseOne):
            meant = [hold for hold in holds if hold.token == command.fencing_token]
            if holds and not meant:
                last = holds[-1]
                return outcome_without_leases(
                    "Held", owner(last.holder), last.token, "", left=self.left(last)
                )
            holds = meant
        names = tuple(owner(hold.holder) for hold in holds)
        for hold in holds:
            if isinstance(command, c.AskRelease):
                self.note("ReleaseAsked", hold.lock, hold.holder, hold.token)
            else:
                self.end(hold, "ForceReleasedEvent")
        if not isinstance(command, c.AskRelease):
            return outcome_without_leases(
                "ForceReleased", names, tuple(hold.token for hold in holds)
            )
        return outcome_without_leases("ReleaseRequested", names)

    def holds_for_secret(self, command: Any) -> list[Hold]:
        """Return the holds that a command's secret matches: the first of its lock, or a group."""
        if getattr(command, "lock", ""):
            return [hold for hold in self.on(command.lock) if hold.secret == command.secret][:1]
        return [hold for hold in self.holds if hold.group == command.secret]

    def release(
        self, command: c.Release | c.ReleaseAll | c.UndoGrant | c.ReleaseAfterFailure
    ) -> Given:
        holds = self.holds_for_secret(command)
        if isinstance(command, c.UndoGrant):
            holds = [hold for hold in holds if not hold.is_known]
        if not holds:
            return NOT_FOUND
        for hold in holds:
            self.end(hold, "ReleasedEvent", 0)
            is_excused = (
                isinstance(command, c.ReleaseAfterFailure) and self.policy(hold.lock).gap_ms < 0
            )
            if is_excused and self.latest[hold.lock] == hold.token:
                self.cooling.pop(hold.lock, None)
        if isinstance(command, c.Release | c.ReleaseAfterFailure) and command.lock:
            return outcome_without_leases("Released", holds[0].token)
        return outcome_without_leases("ReleasedAll", tuple(hold.token for hold in holds))

    def renew(self, command: c.Renew | c.RenewAll) -> Given:
        holds = self.holds_for_secret(command)
        for hold in holds:
            if command.holder not in (None, hold.holder, owner(hold.holder)):
                return outcome_without_leases("NotHolder", hold.holder)
            left_ms = shown_ms(hold.ends_ms - self.now_ms) if hold.ends_ms != NEVER_MS else 0
            if command.ttl_ms < left_ms:
                return outcome_without_leases("TtlTooShort", left=left_ms)
        holds = [hold for hold in holds if self.lasting_ms(hold, command.ttl_ms)]
        if not holds:
            return NOT_FOUND
        for n, hold in enumerate(holds):
            self.extend(hold, command.ttl_ms)
            self.replace_secrets(hold, n, command)
        of = tuple((hold.lock, hold.secret) for hold in holds)
        pairs = [(hold.token, hold.secret) for hold in holds]
        if isinstance(command, c.RenewAll):
            return answer("RenewedAll", pairs, left=self.left(*holds)), of
        return answer("Renewed", pairs[0], left=self.left(*holds)), of

    def replace_secrets(self, hold: Hold, position: int, command: c.Renew | c.RenewAll) -> None:
        if isinstance(command, c.RenewAndLeaveGroup):
            hold.group = ""
        if isinstance(command, c.Renew):
            hold.secret = command.new_secret
        elif command.new_secret != command.secret or self.version < KEPT_GROUP_SECRETS_LEVEL:
            hold.secret, hold.group = f"{command.new_secret}.{position}", command.new_secret

    def lasting_ms(self, hold: Hold, ttl_ms: int) -> int:
        """Return how long a hold would last if extended; less than 1 means not at all."""
        if hold.ends_ms == NEVER_MS:
            return NEVER_MS
        return max(self.allowed_ms(hold, ttl_ms), shown_ms(hold.ends_ms - self.now_ms))

    def allowed_ms(self, hold: Hold, ttl_ms: int) -> int:
        policy = self.policy(hold.lock)
        allowed = [ttl_ms, *([policy.ttl_ms_max] * bool(policy.ttl_ms_max))]
        if policy.lifetime_ms_max:
            last_ms = hold.granted_ms + kept_ms(policy.lifetime_ms_max)
            allowed.append(shown_ms(max(0, last_ms - self.now_ms)))
        return min(allowed)

    def extend(self, hold: Hold, ttl_ms: int) -> None:
        if hold.ends_ms != NEVER_MS:
            allowed_ms = self.allowed_ms(hold, ttl_ms)
            hold.ends_ms = max(hold.ends_ms, self.now_ms + kept_ms(allowed_ms))
        hold.is_known = True
        self.note("Extended", hold.lock, hold.holder, hold.token)

    def lengthen(self, hold: Hold, ttl_ms: int) -> None:
        """Extend a reacquired hold to ``ttl_ms`` if it would expire earlier."""
        is_longer = ttl_ms and self.now_ms + kept_ms(ttl_ms) > hold.ends_ms
        if is_longer and self.lasting_ms(hold, ttl_ms):
            self.extend(hold, ttl_ms)
        is_ruled = self.policy(hold.lock).lifetime_ms_max > 0
        as_its_session = hold.session and not ttl_ms and not is_ruled
        if as_its_session and hold.ends_ms != NEVER_MS:
            hold.ends_ms = NEVER_MS
            self.note("Extended", hold.lock, hold.holder, hold.token)

    def hang_up(self, command: c.LeaveQueue) -> Given:
        for wait in self.waits:
            if (wait.ticket, wait.secret) == (command.ticket, command.secret):
                self.leave(wait, "hung_up")
                return outcome_without_leases("Done", True)
        return outcome_without_leases("WaitAlreadyEnded")

    def apply_session_command(
        self, command: c.OpenSession | c.KeepSessionAlive | c.EndSession
    ) -> Given:
        known = next((each for each in self.sessions if each.id == command.session), None)
        if isinstance(command, c.OpenSession):
            if known is None and len(self.sessions) >= BOUNDS.sessions:
                return outcome_without_leases("LimitReached", "sessions_max")
            if known is None:
                self.session_numbers += 1
                ends_ms = self.now_ms + kept_ms(command.ttl_ms)
                known = Session(
                    command.session, self.session_numbers, command.holder, command.ttl_ms, ends_ms
                )
                self.sessions.append(known)
        elif known is None:
            return outcome_without_leases("SessionNotFound")
        elif isinstance(command, c.EndSession):
            return outcome_without_leases("SessionEnded", self.end_session(known, "ReleasedEvent"))
        else:
            known.ends_ms = self.now_ms + kept_ms(known.ttl_ms)
        left_ms = shown_ms(known.ends_ms - self.now_ms)
        return answer("SessionAlive", known.number, left=left_ms), known.id

    def note_members(self, command: c.RecordMembers) -> Given:
        if command.index <= self.members_index or command.members == self.members:
            return outcome_without_leases("Done", False)
        if self.members:
            self.note("MembersChanged", command.members)
        self.members_index, self.members = command.index, command.members
        return outcome_without_leases("Done", True)
