"""How the doctor and ``cluster status`` report a token that is refused or expires soon."""

import asyncio
import json
import os

import msgspec
import pytest
from click.testing import CliRunner

from gorilla.api.access.slowdown import DELAY_S_MAX
from gorilla.cli.cluster import doctor as examination, probe
from gorilla.cli.cluster.checks import check_own_token, check_tokens
from gorilla.cli.cluster.doctor import doctor
from gorilla.cli.failures import ExitCode
from gorilla.cli.invocation import CliState
from gorilla.domain.access import Right
from gorilla.wire.access import CallerBody, TokenBody
from tests.support.api.access import grant, guarded_api
from tests.support.cli.doctor_cases import WALL_S, evidence
from tests.support.cli.invoking import clean

DAY_MS = 86_400_000


async def run_doctor(token, *apis):
    """Run the doctor in a thread, as the APIs are served here; return its code and findings."""
    endpoints = ",".join(one.api.base_url for one in apis)
    wanted = clean({"GORILLA_ENDPOINTS": endpoints, "GORILLA_TOKEN": token})
    absent = {name: None for name in os.environ if name not in wanted}
    ran = await asyncio.to_thread(
        CliRunner().invoke, doctor, ["--no-lock", "--seconds", "0.5", "-o", "json"],
        obj=CliState(), env={**absent, **wanted}, standalone_mode=False, catch_exceptions=False,
    )  # fmt: skip
    return ran.return_value, json.loads(ran.stdout)["findings"]


async def test_the_doctor_blames_a_token_that_is_refused_and_not_the_network():
    async with guarded_api() as api:
        code, findings = await run_doctor("gorilla_revoked", api)

    [refused] = [one for one in findings if one["grade"] != "ok"]
    assert code == ExitCode.DENIED
    assert (refused["check"], refused["grade"]) == ("access", "bad")
    assert "refuses this client with 401: The token is not known" in refused["text"]
    assert "Give a valid token" in refused["remedy"]


async def test_doctor_names_the_node_that_rejects_a_token_that_other_nodes_accept():
    async with guarded_api() as api, guarded_api() as other:
        code, findings = await run_doctor(api.tokens["root"], api, other)

    [refused] = [one for one in findings if "refuses this client" in one["text"]]
    assert code == ExitCode.REFUSED
    assert refused["about"] == f"127.0.0.1:{other.api.port}"
    assert "time of day" in refused["remedy"]


async def test_doctor_warns_of_tokens_that_expire_soon():
    async with guarded_api() as api:
        # The node's wall clock is in the past, and the doctor judges listed tokens by its own
        # clock.
        behind_ms = (
            int(probe.wall_clock_s() * 1e3)
            - api.node.replica.table.access.get("root").created_wall_ms
        )
        await api.allow("old", grant(Right.LOCK), ttl_ms=behind_ms + 2 * DAY_MS)
        await api.allow("short", grant(Right.LOCK), ttl_ms=2 * DAY_MS)
        _, of_operator = await run_doctor(api.tokens["root"], api)
        _, of_job = await run_doctor(api.tokens["short"], api)

    def ending(findings):
        return [(one["about"], one["grade"]) for one in findings if "expires in" in one["text"]]

    assert ending(of_operator) == [("old", "warning")]
    assert ending(of_job) == [("short", "note")]  # its whole lifetime is left


@pytest.mark.parametrize(
    ("left_days", "ttl_days", "grades"),
    [(8, 90, []), (6, 90, ["warning"]), (1, 2, ["note"]), (0.4, 2, ["warning"]), (-1, 90, [])],
)
def test_doctor_warns_of_a_token_with_under_a_week_and_under_a_quarter_of_its_ttl_left(
    left_days, ttl_days, grades
):
    token = TokenBody(
        name="ci", grants=(), created_by="root", created_at="", created_at_ms=0,
        ttl=ttl_days * 86_400, expire_at_ms=int(WALL_S * 1e3 + left_days * DAY_MS),
    )  # fmt: skip
    seen = msgspec.structs.replace(evidence(), tokens=(token,))

    assert [one.grade for one in check_tokens(seen)] == grades


def test_doctor_warns_of_its_own_token_in_the_last_quarter_of_its_ttl():
    own = CallerBody(mode="enforce", identity="ci", grants=(), expires_in=86_400, ttl=5 * 86_400)

    assert [one.grade for one in check_own_token(own)] == ["warning"]


def test_probe_timeouts_exceed_the_delay_of_an_authentication_refusal():
    assert min(probe.ENDPOINT_TIMEOUT_S, examination.REQUEST_TIMEOUT_S) >= DELAY_S_MAX + 1
