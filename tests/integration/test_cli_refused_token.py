"""What the doctor and ``cluster status`` make of a token that nodes refuse."""

import asyncio
import json
import os

from click.testing import CliRunner

from gorilla.api.slowdown import DELAY_S_MAX
from gorilla.cli.app import Cli
from gorilla.cli.cluster import examination, probe
from gorilla.cli.cluster.doctor import doctor
from gorilla.cli.failures import Exit
from tests.support.access import guarded_api
from tests.support.cli import clean


async def diagnosed(token, *apis):
    """Run the doctor in a thread, as the APIs are served here; return its code and findings."""
    endpoints = ",".join(one.api.base_url for one in apis)
    wanted = clean({"GORILLA_ENDPOINTS": endpoints, "GORILLA_TOKEN": token})
    absent = {name: None for name in os.environ if name not in wanted}
    ran = await asyncio.to_thread(
        CliRunner().invoke, doctor, ["--no-lock", "--seconds", "0.5", "-o", "json"],
        obj=Cli(), env={**absent, **wanted}, standalone_mode=False, catch_exceptions=False,
    )  # fmt: skip
    return ran.return_value, json.loads(ran.stdout)["findings"]


async def test_the_doctor_blames_a_token_that_is_refused_and_not_the_network():
    async with guarded_api() as api:
        code, findings = await diagnosed("gorilla_revoked", api)

    [refused] = [one for one in findings if one["grade"] != "ok"]
    assert code == Exit.DENIED
    assert (refused["check"], refused["grade"]) == ("access", "bad")
    assert "refuses this client with 401: The token is not known" in refused["text"]
    assert "Give a valid token" in refused["remedy"]


async def test_the_doctor_names_the_node_that_refuses_what_others_accept():
    async with guarded_api() as api, guarded_api() as other:
        code, findings = await diagnosed(api.tokens["root"], api, other)

    [refused] = [one for one in findings if "refuses this client" in one["text"]]
    assert code == Exit.REFUSED
    assert refused["about"] == f"127.0.0.1:{other.api.port}"
    assert "time of day" in refused["remedy"]


def test_a_refusal_that_a_node_delays_is_waited_for():
    assert min(probe.ANSWER_S_MAX, examination.ANSWER_S_MAX) >= DELAY_S_MAX + 1
