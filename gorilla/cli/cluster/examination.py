"""Collects the facts for the doctor's checks. Each address is asked separately, more than once."""

import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final, TypeVar
from urllib.parse import urlsplit

import msgspec

from gorilla.cli.cluster.certificates import certificate_of_server
from gorilla.cli.cluster.evidence import Address, Around, Look
from gorilla.cli.cluster.parallel import each
from gorilla.cli.cluster.probe import OK, ClusterProbe
from gorilla.client.calls import Call, access
from gorilla.client.calls.cluster import metrics, ready
from gorilla.client.core.ports import AttemptFailed, HttpAnswer
from gorilla.client.core.refusals import raised, refusal_of
from gorilla.client.errors import RequestRefused
from gorilla.wire.access import CallerBody, TokenBody
from gorilla.wire.problems import ProblemCode

ANSWER_S_MAX: Final = 3.0
"""Timeout of one answer (seconds)."""

REQUESTS_OF_BALANCER: Final = 8
"""Number of requests, each on its own connection, that show which nodes are behind an address."""

_CLOSE: Final = {"Connection": "close"}
_NODE_HEADER: Final = "x-gorilla-node"
_OF_A_NODE: Final = (ProblemCode.UNAUTHENTICATED, ProblemCode.FORBIDDEN, ProblemCode.STARTING)
_FAILURES: Final = (AttemptFailed, RequestRefused, ValueError)

T = TypeVar("T")


class Examination:
    """Examines all addresses of a cluster at the same time."""

    def __init__(self, looker: ClusterProbe) -> None:
        """Send the requests with ``looker``."""
        self._looker = looker

    def first(self) -> list[Address]:
        """Ask every endpoint, and then the other members that the answers name."""
        given = each(self._looker.endpoints, self._first_given)
        best = Around(addresses=tuple(given)).best
        if best is None:
            return given
        listed = best.members
        if not best.cluster_id:  # each node knows only itself
            listed = tuple(member for one in given if one.view for member in one.view.members)
        urls = [*(one.url for one in given), *(f"http://{one.http}" for one in listed)]
        places = each(urls, _places)
        known = dict(zip(places, given, strict=False))
        members = dict(zip(places[len(given) :], listed, strict=True))
        named = [
            msgspec.structs.replace(one, member=None if member is None else member.name)
            for place, one in known.items()
            for member in [_matching(place, members)]
        ]
        missing = [
            (member.name, f"http://{member.http}")
            for member in best.members
            if member.name not in {one.member for one in named}
        ]
        return [*named, *each(missing, lambda pair: self._first(pair[1], member=pair[0]))]

    def again(self, addresses: list[Address]) -> list[Address]:
        """Ask the addresses that answered again, and also for readiness, metrics and nodes."""
        return each(addresses, self._second)

    def tokens(self, addresses: list[Address]) -> tuple[CallerBody | None, tuple[TokenBody, ...]]:
        """Return who this client is, and the tokens that it may list, as far as a node tells."""
        url = next((one.url for one in addresses if one.given and one.looks), None)
        caller = None if url is None else self._read(url, access.whoami())
        if url is None or caller is None or caller.identity is None:
            return None, ()
        # Without the right, the request would be recorded as a refusal.
        may_list = any("operate" in grant.may for grant in caller.grants)
        listed = self._read(url, access.listed()) if may_list else None
        settings = self._looker.settings
        has_token = (settings.token, settings.token_file) != (None, None)
        return caller if has_token else None, () if listed is None else listed.tokens

    def _read(self, url: str, call: Call[T]) -> T | None:
        with suppress(AttemptFailed, msgspec.MsgspecError):
            answer = self._looker.send(url, call, ANSWER_S_MAX)
            if answer.status == OK:
                return call.decode(answer.body)
        return None

    def _first_given(self, url: str) -> Address:
        return self._first(url, member=None, given=True)

    def _first(self, url: str, *, member: str | None, given: bool = False) -> Address:
        address = Address(url=url, given=given, member=member)
        if url.startswith("https:"):
            certificate = certificate_of_server(url, self._looker.settings, ANSWER_S_MAX)
            address = msgspec.structs.replace(address, certificate=certificate)
        try:
            # The first request opens the connection, so that the second one is quick.
            self._look(url)
            return msgspec.structs.replace(address, looks=(self._look(url),))
        except _FAILURES as error:
            return _failed(address, error)

    def _second(self, address: Address) -> Address:
        if not address.looks:
            return address
        try:
            looks = (*address.looks, self._look(address.url))
        except _FAILURES as error:
            return _failed(address, error)
        is_ready, unready = self._ready(address.url)
        return msgspec.structs.replace(
            address,
            looks=looks,
            ready=is_ready,
            unready=unready,
            metrics=self._metrics(address.url),
            nodes=self._nodes(address.url),
        )

    def _look(self, url: str) -> Look:
        found = self._looker.look(url, ANSWER_S_MAX)
        if isinstance(found, Look):
            return found
        if found.status == OK:
            raise ValueError("its answer is not from Gorilla")
        refusal = refusal_of(found)
        if refusal is not None and refusal.code in _OF_A_NODE:
            raise raised(refusal)
        raise ValueError(f"it answers {found.status}{_description(found)}")

    def _ready(self, url: str) -> tuple[bool | None, str]:
        try:
            answer = self._looker.send(url, ready(verbose=True), ANSWER_S_MAX)
        except AttemptFailed as error:
            return None, str(error)
        return answer.status == OK, _detail(answer).removeprefix("Not ready: ")

    def _metrics(self, url: str) -> Mapping[str, float] | None:
        try:
            answer = self._looker.send(url, metrics(), ANSWER_S_MAX)
        except AttemptFailed:
            return None
        return figures_of(answer.body.decode(errors="replace")) if answer.status == OK else None

    def _nodes(self, url: str) -> tuple[str, ...]:
        """Return the nodes that answer a series of requests, each on its own connection."""
        call = replace(ready(), headers=_CLOSE)
        found = []
        for _ in range(REQUESTS_OF_BALANCER):
            with suppress(AttemptFailed):
                answer = self._looker.send(url, call, ANSWER_S_MAX)
                name = answer.headers.get(_NODE_HEADER)
                found += [name] if name else []
        return tuple(found)


def figures_of(text: str) -> dict[str, float]:
    """Return the metrics without labels from Prometheus' text format."""
    found = {}
    for line in text.splitlines():
        name, _, value = line.partition(" ")
        if name.startswith("#") or "{" in name:
            continue
        with suppress(ValueError):
            found[name] = float(value)
    return found


def _detail(answer: HttpAnswer) -> str:
    try:
        body = msgspec.json.decode(answer.body, type=dict[str, object])
    except msgspec.MsgspecError:
        return f"it answers {answer.status}"
    return str(body.get("detail") or f"it answers {answer.status}")


def _description(answer: HttpAnswer) -> str:
    detail = _detail(answer)
    return "" if detail.startswith("it answers") else f": {detail.rstrip('.')}"


def _failed(address: Address, error: Exception) -> Address:
    if isinstance(error, RequestRefused):
        why = f"{error.status}: {error.detail.rstrip('.')}"
        return msgspec.structs.replace(address, looks=(), failure=why, error=error)
    why = (str(error) or type(error).__name__).rstrip(".")
    return msgspec.structs.replace(address, looks=(), failure=why)


_Place = frozenset[tuple[str, int]]


def _places(url: str) -> _Place:
    """Return every address of a URL's host with its port, so that two names of one host match."""
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    host = parts.hostname or ""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        return frozenset({(host, port)})
    return frozenset({(str(one[4][0]), port) for one in found} | {(host, port)})


def _matching(place: _Place, members: Mapping[_Place, T]) -> T | None:
    return next((member for other, member in members.items() if place & other), None)
