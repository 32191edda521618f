"""The doctor's check of access tokens that end soon. No I/O."""

from collections.abc import Iterator
from math import inf

from msgspec import UNSET

from gorilla.cli.cluster.evidence import Evidence
from gorilla.cli.terminal.durations import duration
from gorilla.diagnosis.findings import Check, Finding, note, warning
from gorilla.shell import command
from gorilla.wire.access import NOTICE_S, is_expiring


def check_tokens(evidence: Evidence) -> Iterator[Finding]:
    """Yield a finding for this client's token, and for each that it may list, in its last week."""
    now_s = evidence.now.timestamp()
    for token in evidence.tokens:
        left_s = 0.0 if token.expire_at_ms is UNSET else token.expire_at_ms / 1e3 - now_s
        if 0 < left_s <= NOTICE_S:
            grade = warning if is_expiring(left_s, token.ttl or inf) else note
            text = f"This token expires in {duration(left_s)}."
            rotate = command("gorilla", "token", "rotate", token.name)
            yield grade(Check.ACCESS, token.name, text, f"If it is still needed: {rotate}")
    own = evidence.caller
    if own is None or own.expires_in is UNSET or own.expires_in > NOTICE_S:
        return
    listed = {(token.name, token.expire_at_ms) for token in evidence.tokens}
    if (own.identity, own.expire_at_ms) not in listed:
        # Those of identity providers are meant to be short-lived.
        grade = note if ":" in (own.identity or "") else warning
        text = f"The token of this client expires in {duration(own.expires_in)}."
        yield grade(Check.ACCESS, own.identity or "token", text, "Replace it before then.")
