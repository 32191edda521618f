"""Election and lost-member incidents in a real cluster whose leader is killed."""

from datetime import UTC, datetime

import pytest

from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


def format_query_time(at_ms):
    """Format a time as an API query parameter."""
    return datetime.fromtimestamp(at_ms / 1_000, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def incidents(url, query=""):
    body = call(url, "GET", f"/api/v1/incidents?{query}").body
    assert body["source"] == "database", body
    return list(reversed(body["incidents"]))


def test_every_node_reports_elections_and_lost_and_returning_members_as_incidents(
    tmp_path, database
):
    with running_nodes(tmp_path, GORILLA_DATABASE_URL=database) as nodes:
        killed = nodes.leader()
        others = [name for name in nodes.names if name != killed]
        until(lambda: incidents(nodes.url(killed)), "the first election is stored")
        nodes.kill(killed)
        url = nodes.url(others[0])
        until(lambda: len(incidents(url, "kind=election")) == 2, "the second one is stored")
        until(lambda: incidents(url, "kind=member_lost"), "the loss is stored")
        nodes.start(killed)
        until(lambda: incidents(url, "kind=member_back"), "the return is stored")
        told = incidents(url)
        same = incidents(nodes.url(others[1]))
        first, second = incidents(url, "kind=election")
        before, after = (
            incidents(url, f"kind=election&limit=1&to={format_query_time(at_ms)}")[0]["leader"]
            for at_ms in (second["firstAtMs"] - 1, second["lastAtMs"])
        )

    assert same == told
    assert first["leader"] == second["previousLeader"] == killed
    assert second["leader"] in others
    assert (before, after) == (killed, second["leader"])
    assert first["lastAtMs"] <= second["firstAtMs"] <= second["lastAtMs"]
    assert [(one["kind"], one["member"]) for one in told if "member" in one] == [
        ("member_lost", killed),
        ("member_back", killed),
    ]
