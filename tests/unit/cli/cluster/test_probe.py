"""Which nodes the status probe queries, how long it waits, and how it shows silent nodes."""

import io

import msgspec
import pytest

from gorilla.cli.cluster.probe import (
    ParallelMap,
    fetch_leader_view,
    map_in_parallel,
    query_members,
)
from gorilla.cli.cluster.status import (
    UnavailableStatus,
    build_status_document,
    format_survey,
    no_leader_remedy,
)
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.tables import render_view
from gorilla.client.core.clock import now_s
from gorilla.client.core.ports import NotSent
from gorilla.client.errors import Refusal, Unauthenticated, Unavailable
from tests.support.cli.cluster_views import FakeProbe, address, view
from tests.support.waiting import DEADLINE_S

REFUSED = NotSent("connection refused")


def render_survey(around, width=80):
    return "\n\n".join("\n".join(render_view(one, width)) for one in format_survey(around))


# -- which nodes are queried


def test_leader_is_found_through_a_follower_endpoint():
    seen, led = view(3, node="n2"), view(3, node="n1")

    assert fetch_leader_view(FakeProbe(n2=seen, n1=led).only("n2")) is led


def test_load_balancer_is_queried_repeatedly_until_the_leader_responds():
    followers = [view(3, node="n2"), view(3, node="n3"), view(3, node="n2")]
    led = view(3, node="n1")

    assert fetch_leader_view(FakeProbe(*followers, led)) is led


def test_follower_view_is_used_if_the_leader_is_unreachable():
    seen = view(3, node="n2")
    cluster = FakeProbe(seen)

    assert fetch_leader_view(cluster) is seen
    assert len(cluster.asked) < 12


def test_fetching_the_leader_view_retries_while_a_node_starts():
    cluster, pauses = FakeProbe(REFUSED, REFUSED, view(3)), []
    cluster.deadline_s = 60

    assert fetch_leader_view(cluster, pauses.append).node == "n1"
    assert len(pauses) == 2


def test_authentication_error_is_reported_instead_of_no_response():
    error = Unauthenticated(Refusal(code="unauthenticated", status=401, detail="Who are you?"))
    around = query_members(FakeProbe(n1=error, n2=REFUSED))

    assert around.best_view is None
    assert around.no_view_error() is error
    assert "refused: Who are you?" in render_survey(around)
    assert "No node responds" not in render_survey(around)
    with pytest.raises(Unauthenticated):
        fetch_leader_view(FakeProbe(n1=error))


# -- timeouts


def test_silent_nodes_are_waited_for_only_until_the_deadline():
    cluster = FakeProbe(n1=FakeProbe.SILENCE, n2=FakeProbe.SILENCE, n3=REFUSED)

    around = query_members(cluster)
    cluster.close()

    assert [one.failure for one in around.addresses][2] == "connection refused"
    assert all(one.failure.startswith("no response within 0.4") for one in around.addresses[:2])
    with pytest.raises(Unavailable, match=r"no node responds \(http://127.0.0.1:4000: no response"):
        raise around.no_view_error()


def test_other_nodes_are_waited_for_only_briefly_after_the_leader_responds():
    cluster = FakeProbe(n1=view(3, down=("n2",)), n2=FakeProbe.SILENCE, n3=view(3, node="n3"))
    cluster.deadline_s = 60
    began_s = now_s()

    around = query_members(cluster)
    cluster.close()

    assert now_s() - began_s < DEADLINE_S
    assert around.best_view.node == "n1"
    assert [one.view is None for one in around.addresses] == [False, True, False]


def test_discovered_members_are_queried_with_a_short_timeout():
    minority = view(3, node="n2", leader=None, down=("n1", "n3"))
    cluster = FakeProbe(n2=minority, n1=FakeProbe.SILENCE, n3=REFUSED).only("n2")
    cluster.deadline_s = 60
    began_s = now_s()

    around = query_members(cluster)
    cluster.close()

    assert now_s() - began_s < DEADLINE_S
    assert [one.url for one in around.addresses] == [
        f"http://{address(name)}" for name in ("n2", "n1", "n3")
    ]
    assert not around.has_leader


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_progress_line_is_shown_on_a_terminal_and_then_erased():
    cluster, stderr = FakeProbe(n1=REFUSED, n2=FakeProbe.SILENCE), Terminal()
    query_members(cluster, Output(color=False, stderr=stderr).progress)
    cluster.close()

    assert "Asking: 1 of 2 responded…" in stderr.getvalue()
    assert stderr.getvalue().endswith("\r\x1b[K")


def test_no_progress_line_is_shown_for_a_quick_response_or_in_a_log():
    quick, log = Terminal(), io.StringIO()
    query_members(FakeProbe(n1=view(3)), Output(color=False, stderr=quick).progress)
    cluster = FakeProbe(n1=REFUSED, n2=FakeProbe.SILENCE)
    query_members(cluster, Output(color=False, stderr=log).progress)
    cluster.close()

    assert (quick.getvalue(), log.getvalue()) == ("", "")


# -- what is shown


def test_status_without_a_quorum_shows_each_nodes_response_and_a_remedy():
    minority = view(3, node="n2", leader=None, down=("n1", "n3"))
    around = query_members(FakeProbe(n1=REFUSED, n2=minority, n3=REFUSED))

    told = render_survey(around)

    assert "Members    1 of 3 up, 2 needed: no quorum" in told
    assert "Leader     none, in term 7" in told
    table = told[told.index("ASKED") :].splitlines()
    assert [line.split(maxsplit=2)[1:] for line in table[1:4]] == [
        ["-", "unavailable: connection refused"],
        ["n2", "no leader in term 7, 1 of 3 members up"],
        ["-", "unavailable: connection refused"],
    ]
    assert "Start n1 or n3, or repair the network to it: 1 more member must be up." in " ".join(
        told.split()
    )
    asked = build_status_document(around).asked
    assert [(one.node, one.leader, one.failure) for one in asked] == [
        (None, None, "connection refused"),
        ("n2", None, None),
        (None, None, "connection refused"),
    ]


def test_remedy_is_to_wait_for_an_election_if_a_majority_is_up():
    seen = {name: view(3, node=name, leader=None) for name in ("n1", "n2")}
    around = query_members(FakeProbe(**seen))

    assert "enough members are up to elect a leader" in no_leader_remedy(around).lower()


def test_status_shows_the_progress_of_starting_nodes():
    far = "it has read 43 % of its data"
    alone = {"count": 1, "leader": None, "term": 0, "caught_up": False, "starting": far}
    around = query_members(FakeProbe(n1=view(node="n1", **alone), n2=REFUSED))

    told = " ".join(render_survey(around).split())

    assert f"n1 it is starting: {far}" in told
    assert "Still starting: n1." in told
    assert "quorum" not in told


def test_status_lists_the_failed_endpoints_if_no_node_responds():
    around = query_members(FakeProbe(n1=REFUSED))
    document = build_status_document(around)

    assert "unavailable: connection refused" in render_survey(around)
    assert "gorilla context show" in render_survey(around)
    assert isinstance(document, UnavailableStatus)
    assert "No node responds" in document.unavailable
    assert msgspec.to_builtins(document)["asked"][0]["failure"] == "connection refused"


def test_status_of_a_healthy_cluster_omits_the_table_of_responses():
    around = query_members(FakeProbe(n1=view(3), n2=view(3, node="n2"), n3=view(3, node="n3")))

    assert "ASKED" not in render_survey(around)
    assert len(build_status_document(around).asked) == 3
    assert no_leader_remedy(around) == ""


# -- parallel requests


def test_parallel_map_returns_results_in_input_order():
    assert map_in_parallel(range(200), lambda number: number + 1) == list(range(1, 201))
    assert map_in_parallel([], str) == []


def test_parallel_map_raises_a_workers_exception_in_wait():
    working = ParallelMap([0], lambda number: 1 // number)

    with pytest.raises(ZeroDivisionError):
        working.wait()
    assert working.left == 0
