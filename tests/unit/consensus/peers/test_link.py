"""A single link: buffering of writes, heartbeats, and closing."""

import asyncio

import pytest

from gorilla.config.values import Secret
from gorilla.consensus.peers.handshake import AcceptorHandshake, DialerHandshake, NodeDescription
from gorilla.consensus.peers.link import (
    FRAME_BYTES_MAX,
    PING,
    FrameDecoder,
    FrameError,
    Link,
    encode_frame,
)

SECRET = Secret("a secret for the test")
LIMITS = {"handshake_s": 5.0, "unsent_bytes_max": 10_000}
ME = NodeDescription(name="n1", id="one", version="1", cluster_id="c")
PEER = NodeDescription(name="n2", id="two", version="1", cluster_id="c")


class FakeTransport(asyncio.Transport):
    """A fake transport that records writes and reports ``stuck`` bytes as unsent."""

    def __init__(self):
        super().__init__()
        self.writes = []
        self.stuck = 0
        self.ended = None

    def write(self, data):
        assert self.ended is None
        self.writes.append(data)

    def get_write_buffer_size(self):
        return self.stuck

    def get_extra_info(self, name, default=None):
        return ("10.0.0.2", 5_000) if name == "peername" else default

    def abort(self):
        self.ended = "abort"

    def close(self):
        self.ended = "close"

    def messages(self):
        return [m for data in self.writes for m in FrameDecoder(FRAME_BYTES_MAX).messages(data)]


@pytest.fixture
def pipe():
    return FakeTransport()


class Owner:
    def __init__(self):
        self.events = []
        self.close_at = None

    def opened(self, _link):
        self.events.append("opened")

    def established(self, _link):
        self.events.append("established")

    def received(self, link, message):
        self.events.append(message)
        if message == self.close_at:
            link.close("enough")

    def refused(self, _link, refused):
        self.events.append(refused.refusal.reason)

    def closed(self, _link, why):
        self.events.append(f"closed: {why}")


@pytest.fixture
async def link(pipe):
    """An established link, with the handshake's writes cleared from the transport."""
    link = Link(Owner(), AcceptorHandshake(ME, SECRET, lambda _: None), **LIMITS)
    link.connection_made(pipe)
    dialer = DialerHandshake(PEER, SECRET, lambda _: None)
    link.data_received(encode_frame(dialer.start()))
    for _ in range(2):
        for answer in dialer.receive(pipe.messages()[-1]):
            link.data_received(encode_frame(answer))
    assert link.info is not None
    assert owner(link).events == ["opened", "established"]
    pipe.writes.clear()
    return link


def owner(link):
    return link._owner


async def test_queued_messages_are_flushed_in_one_write(link, pipe):
    link.send({"a": 1})
    link.send({"b": 2})
    assert pipe.writes == []

    link.flush()
    link.flush()

    assert len(pipe.writes) == 1
    assert pipe.messages() == [{"a": 1}, {"b": 2}]


async def test_pings_are_sent_only_when_the_link_is_idle(link, pipe):
    link.heartbeat(100)
    link.send({"a": 1})
    link.flush()
    link.heartbeat(100)
    link.heartbeat(100)

    assert pipe.messages() == [PING, {"a": 1}, PING]


async def test_pings_are_not_delivered_and_any_received_byte_keeps_the_link_alive(link):
    frame = encode_frame(PING)
    for _ in range(5):
        for position in range(len(frame)):
            link.heartbeat(3)
            link.data_received(frame[position : position + 1])

    assert owner(link).events == ["opened", "established"]


async def test_link_is_closed_after_too_many_silent_heartbeats(link, pipe):
    for _ in range(3):
        link.heartbeat(3)
    assert not link.is_closed

    link.heartbeat(3)

    assert pipe.ended == "abort"
    assert owner(link).events[-1] == "closed: it was silent for too long"


async def test_link_is_aborted_when_its_send_backlog_is_too_large(link, pipe):
    pipe.stuck = 9_990
    link.send({"a": 1})

    link.flush()

    assert pipe.ended == "abort"
    assert "it is too slow" in owner(link).events[-1]


async def test_nothing_is_delivered_after_the_link_is_closed(link):
    owner(link).close_at = {"n": 2}
    link.data_received(b"".join(encode_frame({"n": n}) for n in (1, 2, 3)))
    link.data_received(encode_frame({"n": 4}))
    link.connection_lost(None)

    assert owner(link).events[2:] == [{"n": 1}, {"n": 2}, "closed: enough"]


async def test_nothing_is_written_to_a_closed_link(link, pipe):
    link.close("over")
    link.send({"a": 1})
    link.flush()
    link.heartbeat(1)

    assert pipe.writes == []
    assert link.gone.done() is False
    link.connection_lost(None)
    assert link.gone.done()


async def test_graceful_close_lets_buffered_data_drain(link, pipe):
    pipe.stuck = 10
    link.close("over")
    assert pipe.ended == "close"


async def test_sending_an_oversized_message_raises_and_leaves_the_link_open(link, pipe):
    with pytest.raises(FrameError):
        link.send({"data": bytes(FRAME_BYTES_MAX)})

    assert not link.is_closed
    link.flush()
    assert pipe.writes == []


async def test_a_damaged_frame_ends_the_link(link, pipe):
    frame = bytearray(encode_frame({"a": 1}))
    frame[-1] ^= 1

    link.data_received(bytes(frame))

    assert pipe.ended == "abort"
    assert "damaged" in owner(link).events[-1]


async def test_large_frames_are_accepted_only_after_authentication(link, pipe):
    big = encode_frame({"data": bytes(100_000)})
    link.data_received(big)
    assert owner(link).events[-1] == {"data": bytes(100_000)}

    stranger = Link(Owner(), AcceptorHandshake(ME, SECRET, lambda _: None), **LIMITS)
    stranger.connection_made(FakeTransport())
    stranger.data_received(big)
    assert "exceeds the bound of 4096" in owner(stranger).events[-1]


async def test_a_message_received_together_with_the_last_handshake_frame_is_delivered(pipe):
    link = Link(Owner(), AcceptorHandshake(ME, SECRET, lambda _: None), **LIMITS)
    link.connection_made(pipe)
    dialer = DialerHandshake(PEER, SECRET, lambda _: None)
    link.data_received(encode_frame(dialer.start()))
    for answer in dialer.receive(pipe.messages()[-1]):
        link.data_received(encode_frame(answer))
    [ready] = dialer.receive(pipe.messages()[-1])

    link.data_received(encode_frame(ready) + encode_frame({"data": bytes(50_000)}))

    assert owner(link).events == ["opened", "established", {"data": bytes(50_000)}]
