"""The handshake at every step of a cluster secret rotation."""

import itertools

import msgspec
import pytest

from gorilla.config.values import Secret
from gorilla.consensus.peers.handshake import (
    AcceptorHandshake,
    DialerHandshake,
    HandshakeSuccess,
    LinkRefused,
    NodeDescription,
    Refusal,
    RefusalReason,
)

OLD, NEW, WRONG = Secret("the old secret"), Secret("the new secret"), Secret("another secret")
ME = {
    "dialer": NodeDescription(name="n2", id="id-of-n2", version="1.1.0", cluster_id="c"),
    "acceptor": NodeDescription(name="n1", id="id-of-n1", version="1.0.0", cluster_id="c"),
}


def admit(_peer):
    return None


def refuse(_peer):
    return Refusal(RefusalReason.NOT_A_MEMBER, "n2 is not a member")


def of_first_release(message):
    """Remove the second proof, which a release with only one secret ignores."""
    return {key: value for key, value in message.items() if key != "another"}


def run_handshake(dialler_knows, acceptor_knows, *, read=dict, admits=(admit, admit)):
    """Run a handshake and return both outcomes; each side prefers its first secret."""
    (first, *more), (present, *previous) = dialler_knows, acceptor_knows
    dialer = DialerHandshake(ME["dialer"], first, admits[0], *more)
    acceptor = AcceptorHandshake(ME["acceptor"], present, admits[1], *previous)
    sent = [dialer.start()]
    while sent:
        wired = [msgspec.msgpack.decode(msgspec.msgpack.encode(read(one))) for one in sent]
        answers = [answer for one in wired for answer in acceptor.receive(one)]
        sent = [answer for one in answers for answer in dialer.receive(one)]
    return dialer.outcome, acceptor.outcome


STEPS = {"before": (OLD,), "changing": (NEW, OLD), "after": (NEW,)}
TOGETHER = [
    pair
    for pair in itertools.product(STEPS, repeat=2)
    if pair not in {("before", "after"), ("after", "before")}
]


@pytest.mark.parametrize(("dialler", "acceptor"), TOGETHER)
@pytest.mark.parametrize("turned", [False, True])
def test_handshake_succeeds_at_every_step_of_a_secret_rotation(dialler, acceptor, turned):
    knows = STEPS[dialler][::-1] if turned else STEPS[dialler]

    outcomes = run_handshake(knows, STEPS[acceptor])

    assert [type(outcome) for outcome in outcomes] == [HandshakeSuccess, HandshakeSuccess]


@pytest.mark.parametrize("known", [OLD, NEW])
def test_an_old_release_accepts_a_dialer_with_two_secrets_only_if_it_knows_the_first(known):
    other = NEW if known is OLD else OLD

    reached = run_handshake((known, other), (known,), read=of_first_release)
    turned_down = run_handshake((other, known), (known,), read=of_first_release)

    assert isinstance(reached[0], HandshakeSuccess)
    assert turned_down[0] == LinkRefused(
        Refusal(RefusalReason.AUTHENTICATION_FAILED, "authentication failed"),
        by_peer=True,
        peer_name="n1",
    )


@pytest.mark.parametrize(("mine", "theirs"), [((NEW, OLD), (WRONG,)), ((WRONG,), (NEW, OLD))])
def test_peer_that_knows_neither_secret_is_refused(mine, theirs):
    outcomes = run_handshake(mine, theirs)

    assert {outcome.refusal.reason for outcome in outcomes} == {RefusalReason.AUTHENTICATION_FAILED}


@pytest.mark.parametrize(("dialler", "acceptor"), TOGETHER)
def test_refusal_reason_is_trusted_when_signed_with_either_secret(dialler, acceptor):
    by_acceptor, _ = run_handshake(STEPS[dialler], STEPS[acceptor], admits=(admit, refuse))
    _, by_dialer = run_handshake(STEPS[dialler], STEPS[acceptor], admits=(refuse, admit))

    assert by_acceptor.refusal == by_dialer.refusal == refuse(None)


def test_neither_of_the_dialers_proofs_can_be_reflected_back_to_it():
    dialer = DialerHandshake(ME["dialer"], OLD, admit, NEW)
    acceptor = AcceptorHandshake(ME["acceptor"], NEW, admit, OLD)
    [challenge] = acceptor.receive(dialer.start())
    [proofs] = dialer.receive(challenge)

    for proof in (proofs["proof"], proofs["another"]):
        victim = DialerHandshake(ME["dialer"], OLD, admit, NEW)
        victim.start()
        victim.receive(challenge)
        victim.receive({"type": "welcome", "proof": proof})
        assert isinstance(victim.outcome, LinkRefused)
    dialer.receive({"type": "welcome", "proof": proofs["another"]})
    assert isinstance(dialer.outcome, LinkRefused)
