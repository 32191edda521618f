"""Parsing an event stream, and resuming it at another node when it breaks."""

import itertools
import random

import pytest
from hypothesis import given, strategies as st

from gorilla.client._sync.calls import Events
from gorilla.client.core.events import (
    EVENT_BYTES_MAX,
    EVENT_STREAM_MEDIA_TYPE,
    STREAM_IDLE_TIMEOUT_S,
    EventReader,
    EventTooLargeError,
    EventWatch,
)
from gorilla.client.core.retry import EndpointSelector, Requester
from gorilla.client.errors import InvalidRequest, Unavailable
from gorilla.client.settings import ClientSettings
from gorilla.wire.events import (
    ExtendedEventBody,
    GapEventBody,
    PositionEventBody,
    StreamBody,
)
from gorilla.wire.problems import ProblemCode as Code
from tests.support.client.scripted import ScriptedIo, Step, page, problem, refused

A, B = "http://a:4000", "http://b:4000"


def frame(number: int, kind: str = "extended", **more: object) -> bytes:
    if kind == "position":
        data = f'{{"type":"position","number":{number}}}'
    elif kind == "gap":
        data = f'{{"type":"gap","from":1,"to":{number},"reason":"history","detail":"d"}}'
    else:
        data = (
            f'{{"type":"{kind}","number":{number},"at":"2025-05-04T10:11:12","atMs":1,'
            '"resource":"a","owner":"o","fencingToken":1}'
        )
    return f"id: {number}\nevent: {kind}\ndata: {data}\n\n".encode()


def make_watch(
    io: ScriptedIo,
    after: int | None = None,
    nodes: tuple[str, ...] = (A,),
    *,
    positions: bool = False,
) -> EventWatch:
    settings = ClientSettings(endpoints=nodes)
    requester = Requester(io, EndpointSelector(nodes, random.Random(7)), settings)
    return EventWatch(requester, "p", None, ("extended", "acquired"), after, positions=positions)


def numbers(events: list[StreamBody]) -> list[int]:
    return [event.to if isinstance(event, GapEventBody) else event.number for event in events]


def take(watch: EventWatch, count: int) -> list[StreamBody]:
    events = Events(watch)
    return [next(events) for _ in range(count)]


def stream(*chunks: bytes, took_s: float = 0.01) -> Step:
    return Step(page(200, b"", content_type=EVENT_STREAM_MEDIA_TYPE), took_s, chunks)


def last_ids(io: ScriptedIo) -> list[str | None]:
    return [(one.call.headers or {}).get("Last-Event-ID") for one in io.attempts]


@given(st.lists(st.integers(1, 400), max_size=20))
def test_stream_is_parsed_the_same_however_it_is_split(cuts):
    whole = b"retry: 1500\n\n: still here\n\n" + frame(1, "position") + frame(2) + frame(3, "gap")
    reader = EventReader()
    places = sorted({0, len(whole), *(cut for cut in cuts if cut < len(whole))})

    received = []
    for begin, end in itertools.pairwise(places):
        received += reader.feed(whole[begin:end])

    assert [one.number for one in received] == [1, 2, 3]
    kinds = [type(one.event) for one in received]
    assert kinds == [PositionEventBody, ExtendedEventBody, GapEventBody]
    assert reader.retry_s == 1.5


def test_reader_accepts_crlf_and_multiline_data():
    reader = EventReader()

    received = reader.feed(b'id:7\r\ndata: {"type":"position",\r\ndata: "number":7}\r\n\r\n')

    assert received[0].event == PositionEventBody(number=7)


def test_oversized_event_is_rejected():
    reader = EventReader()

    with pytest.raises(EventTooLargeError):
        for _ in range(EVENT_BYTES_MAX // 65_536 + 2):
            reader.feed(b"x" * 65_536)


def test_unknown_events_are_skipped_and_not_requested_again():
    io = ScriptedIo([
        stream(frame(1), frame(2, "brand_new"), b"id: 3\ndata: no JSON\n\n"),
        stream(frame(4)),
    ])  # fmt: skip

    assert numbers(take(make_watch(io), 2)) == [1, 4]
    assert last_ids(io) == [None, "3"]


def test_request_carries_the_filters_and_the_last_event_id():
    io = ScriptedIo([stream(frame(8))])

    take(make_watch(io, after=7), 1)

    call = io.attempts[0].call
    assert call.path == "/api/v1/events?prefix=p&types=extended%2Cacquired"
    assert call.accept == "text/event-stream"
    assert last_ids(io) == ["7"]


def test_broken_stream_resumes_after_the_last_event_at_another_node():
    io = ScriptedIo(
        [stream(frame(1, "position"), frame(2)), stream(frame(2, "position"), frame(3))]
    )
    watch = make_watch(io, nodes=(A, B), positions=True)

    assert numbers(take(watch, 3)) == [1, 2, 3]

    assert last_ids(io) == [None, "2"]
    assert io.attempts[0].endpoint != io.attempts[1].endpoint
    assert io.pauses == []
    assert watch.last_id == 3


def test_last_id_advances_only_over_consumed_events():
    io = ScriptedIo([stream(frame(1) + frame(2) + frame(3))])
    watch = make_watch(io)

    take(watch, 1)

    assert watch.last_id == 1
    assert numbers(take(watch, 2)) == [2, 3]
    assert len(io.attempts) == 1


def test_position_events_are_yielded_without_duplicates_if_requested():
    first = stream(frame(5, "position"), frame(9, "position"), b"")
    io = ScriptedIo([first, stream(frame(9, "position"), frame(10))])
    watch = make_watch(io, positions=True)

    assert numbers(take(watch, 3)) == [5, 9, 10]


def test_position_events_are_hidden_by_default_but_still_used_for_resuming():
    first = stream(frame(5, "position"), frame(6), frame(9, "position"), b"")
    io = ScriptedIo([first, stream(frame(9, "position"), frame(12, "gap"))])
    watch = make_watch(io)

    assert numbers(take(watch, 2)) == [6, 12]
    assert last_ids(io) == [None, "9"]
    assert watch.last_id == 12


def test_gap_event_is_yielded():
    io = ScriptedIo([stream(frame(100, "gap"), frame(101))])

    received = take(make_watch(io, after=3), 2)

    assert isinstance(received[0], GapEventBody)
    assert numbers(received) == [100, 101]


def test_reconnect_honours_the_retry_delay_of_the_stream():
    io = ScriptedIo([stream(b"retry: 1500\n\n", frame(1), b""), stream(frame(2))])

    take(make_watch(io), 2)

    assert io.pauses == [1.5]


def test_reconnects_back_off_after_empty_streams():
    empty = stream(frame(1, "position"), b"")
    io = ScriptedIo([*[empty] * 12, stream(frame(2))])

    take(make_watch(io), 2)

    assert len(io.pauses) == 12
    assert max(io.pauses[6:]) > max(io.pauses[:2])


def test_silent_stream_is_reopened_after_the_silence_timeout():
    io = ScriptedIo([stream(frame(1)), stream(frame(2))])

    take(make_watch(io), 2)

    assert io.attempts[1].at_s - io.attempts[0].at_s == pytest.approx(STREAM_IDLE_TIMEOUT_S + 0.01)


def test_outage_raises_unavailable_and_the_next_call_resumes():
    io = ScriptedIo([stream(frame(1)), *[refused()] * 50, stream(frame(2))])
    watch = make_watch(io)
    take(watch, 1)

    with pytest.raises(Unavailable):
        take(watch, 1)
    assert watch.last_id == 1

    assert numbers(take(watch, 1)) == [2]
    assert set(last_ids(io)[1:]) == {"1"}


def test_overloaded_node_is_skipped_without_a_pause():
    io = ScriptedIo([problem(Code.OVERLOADED, retry_after=1), stream(frame(1))])

    take(make_watch(io, nodes=(A, B)), 1)

    assert io.pauses == []


def test_invalid_watch_request_raises_invalid_request():
    with pytest.raises(InvalidRequest):
        take(make_watch(ScriptedIo([problem(Code.INVALID_REQUEST)])), 1)


def test_closed_watch_yields_no_more_events():
    io = ScriptedIo([stream(frame(1) + frame(2))])
    with Events(make_watch(io)) as events:
        assert next(events).number == 1

    assert list(events) == []
    events.close()
    assert events.last_id == 1


def test_response_that_is_not_an_event_stream_is_rejected():
    io = ScriptedIo([Step(page(200))] * 100)

    with pytest.raises(Unavailable, match="not an event stream, but 'text/html'"):
        take(make_watch(io), 1)


def test_entering_the_block_fixes_the_position_without_consuming_an_event():
    opening = stream(b"retry: 1500\n\n", frame(5, "position") + frame(6))
    io = ScriptedIo([stream(b""), opening, stream(frame(7))])

    with Events(make_watch(io)) as events:
        assert events.last_id == 5
        assert numbers([next(events), next(events)]) == [6, 7]


def test_entering_the_block_leaves_the_opening_position_to_a_program_that_wants_it():
    io = ScriptedIo([stream(frame(5, "position"), frame(6))])

    with Events(make_watch(io, positions=True)) as events:
        assert len(io.attempts) == 1
        assert next(events) == PositionEventBody(number=5)


def test_entering_the_block_with_a_position_sends_nothing():
    io = ScriptedIo([refused()])

    with Events(make_watch(io, after=0)):
        assert io.attempts == []


@pytest.mark.parametrize(
    ("failures", "error"),
    [([problem(Code.INVALID_REQUEST)], InvalidRequest), ([stream()] * 3, Unavailable)],
    ids=["refused", "silent"],
)
def test_failure_while_entering_the_block_is_raised_by_the_first_next_only(failures, error):
    io = ScriptedIo([*failures, stream(frame(1))])

    with Events(make_watch(io)) as events:
        with pytest.raises(error):
            next(events)
        assert next(events).number == 1
