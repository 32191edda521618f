"""Validation of the client's arguments, and the messages of its errors."""

import subprocess
import sys
import uuid
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest

from gorilla.client import AlreadyDone, AsyncClient, Client, LockHeld, WaitTimeout
from gorilla.client.calls.options import normalise_reason
from gorilla.client.calls.results import encode_checkpoint
from tests.support.client.memory import MemoryClient, client, holders
from tests.support.service.node import on_virtual_time

URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2"]


@pytest.mark.parametrize("face", [Client, AsyncClient])
def test_client_accepts_a_list_of_endpoints_unless_it_is_empty(face):
    assert face(URLS).settings == face(tuple(URLS)).settings == face(*URLS).settings
    with pytest.raises(ValueError, match="endpoints: the list is empty"):
        face([])


@pytest.mark.parametrize(
    ("name", "use"),
    [
        ("endpoints", lambda _: Client(4000)),
        ("endpoints", lambda _: Client([None])),
        ("token", lambda _: Client(token=b"secret")),
        ("name", lambda _: Client(name=7)),
        ("ca_file", lambda _: Client(ca_file=True)),
        ("deadline_s", lambda _: Client(deadline_s="5")),
        ("settings", lambda _: Client(settings={"endpoints": URLS})),
        ("resource", lambda c: c.lock(42, timeout=3)),
        ("resource", lambda c: c.show(None)),
        ("resources", lambda c: c.locks(["a", 42], timeout=3)),
        ("resources", lambda c: c.lock_any("gpu", timeout=3)),
        ("resources", lambda c: c.acquire_all(None, owner="o", timeout=3)),
        ("name", lambda c: c.election(1)),
        ("name", lambda c: c.leader(1)),
        ("token", lambda c: c.release("a", None)),
        ("timeout", lambda c: c.lock("a", timeout="30")),
        ("limit", lambda c: c.lock("a", timeout=3, limit=timedelta(seconds=30))),
        ("failure", lambda c: c.release("a", "token", failure=OSError("secret"))),
        ("wait", lambda c: c.lock("a", timeout=3, wait="1m")),
        ("owner", lambda c: c.lock("a", timeout=3, owner=7)),
        ("session", lambda c: c.lock("a", session=c.session(3))),
        ("on_lost", lambda c: c.lock("a", timeout=3, on_lost="stop")),
        ("metadata", lambda c: c.lock("a", timeout=3, metadata=object()).acquire()),
        ("once_for", lambda c: c.lock("a", timeout=3, once_for=[1])),
        ("ttl", lambda c: c.session("30")),
    ],
)
def test_type_error_names_the_argument_that_has_the_wrong_type(name, use):
    with Client(URLS[0]) as one, pytest.raises(TypeError, match=f"^{name}: must be ") as caught:
        use(one)

    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"once_per": "1d", "once_for": "x"}, "once_per: makes the label"),
        ({"once_per": "1 month"}, "once_per: .*use days"),
        ({"once_per": "1d", "time_zone": "Mars"}, "time_zone: 'Mars' is no time zone"),
        ({"time_zone": "UTC"}, "time_zone: requires"),
        ({"once_for": "x", "limit": 2}, "once_for: needs an exclusive lock"),
        ({"once_for": ""}, "once_for: must have 1 to 255"),
    ],
)
def test_invalid_label_options_are_refused_when_the_lock_object_is_created(options, message):
    with Client(URLS[0]) as one, pytest.raises(ValueError, match=message):
        one.lock("a", timeout=3, **options)


@on_virtual_time
async def test_an_owner_may_be_a_uuid():
    one, owner = client(), uuid.UUID(int=7)
    async with one.lock("db", timeout=30, owner=owner):
        assert holders(one) == [str(owner)]


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ("Fix  the login", "Fix  the login"),
        ("Fix the login\r\n\r\n\tIt failed.\n", "Fix the login It failed."),
        ("\x1b[1mbold\x00", "[1mbold"),
        ("é" * 255, "é" * 255),
        ("é" * 256, "é" * 254 + "…"),
        ("Fix caf\udce9", "Fix caf\ufffd"),
        (b"Fix caf\xe9\n", "Fix caf\ufffd"),
        (" \n", None),
        ("", None),
    ],
    ids=range(9),
)
@on_virtual_time
async def test_any_reason_is_normalised_instead_of_refused(given, sent):
    async with client().lock("db", timeout=30, reason=given) as held:
        assert ((await held.status()).reason or None) == normalise_reason(given) == sent


@on_virtual_time
async def test_refusal_names_the_lock_its_holder_and_the_grant_time():
    one = client()
    other = MemoryClient(one.io.node)
    async with one.lock("db", timeout=7_200, owner="anna", reason="backup") as held:
        with pytest.raises(WaitTimeout) as waited:
            await other.lock("db", timeout=30, wait=40).acquire()
        with pytest.raises(LockHeld) as refused:
            await other.lock("db", timeout=30).acquire()

    since = held.granted_at.replace("T", " ")
    assert str(refused.value) == (
        f"'db' is held by 'anna' (backup) since {since} UTC, for at most 1h 59m more unless it is "
        "extended."
    )
    assert str(waited.value).endswith(str(refused.value))
    assert refused.value.resource == "db"


def test_a_decorated_coroutine_passes_mypy(tmp_path):
    program = (
        "import asyncio\n"
        "from gorilla.client import AsyncClient\n"
        "lock = AsyncClient(['http://a']).lock('a', timeout=30, once_per='1d')\n"
        "@lock\n"
        "async def main(day: int) -> str: return str(day)\n"
        "@lock.unless_done\n"
        "async def once() -> int: return 1\n"
        "text: str = asyncio.run(main(1))\n"
        "number: int | None = asyncio.run(once())\n"
    )
    options = ["--strict", "--config-file=", "--cache-dir", str(tmp_path)]
    mypy = [sys.executable, "-m", "mypy", *options, "-c", program]

    done = subprocess.run(mypy, capture_output=True, text=True, timeout=300, check=False)

    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    ("kind", "fields", "more"),
    [
        (date, (2025, 5, 4), {}),
        (datetime, (2025, 5, 4, 22, 0, 0, 5), {}),
        (datetime, (2025, 5, 4, 22), {"tzinfo": UTC}),
        (datetime, (2025, 10, 26, 2, 30), {"tzinfo": ZoneInfo("Europe/Berlin"), "fold": 1}),
        (time, (22, 30), {}),
    ],
)
@on_virtual_time
async def test_subclass_of_a_date_is_sent_exactly_like_its_base_class(kind, fields, more):
    plain, value = kind(*fields, **more), type("Frozen", (kind,), {})(*fields, **more)
    one = client()

    async with one.lock("db", timeout=30, once_for=value, metadata=[value]) as held:
        await held.save_checkpoint({"at": value})

        assert bytes((await held.status()).metadata).decode() == f'["{held.label}"]'
        assert held.checkpoint == {"at": held.label}
    with pytest.raises(AlreadyDone):
        await one.lock("db", timeout=30, once_for=plain).acquire()


def test_subclass_of_a_date_keeps_its_nanoseconds_and_a_missing_date_is_refused():
    """These behave like ``Timestamp`` and ``NaT`` of pandas."""
    text = "2025-05-04T00:00:00.000000001"
    precise = type("Precise", (datetime,), {"nanosecond": 1, "isoformat": lambda _: text})
    missing = type("Missing", (datetime,), {"__ne__": lambda *_: True})

    assert bytes(encode_checkpoint(precise(2025, 5, 4))).decode() == f'"{text}"'
    with pytest.raises(TypeError, match="checkpoint: must be a JSON value"):
        encode_checkpoint(missing(1, 1, 1))
    with pytest.raises(TypeError, match="once_for"):
        Client(URLS).lock("db", timeout=30, once_for=missing(1, 1, 1))
