"""Loads the running services alternately, and checks and records each run."""

import json
import subprocess
import time
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from benchmarks.machine import family_cpu_s
from benchmarks.peers.clusters import Service
from benchmarks.peers.generator import generator_command, generator_environment
from benchmarks.peers.relay import direct_connections
from benchmarks.peers.report import TITLES
from benchmarks.peers.results import Load, Note, Results, Run
from benchmarks.peers.warm_up import COMPARED, warm_up
from benchmarks.started import say
from gorilla.wire.problems import ProblemCode

LOAD_S_MAX = 60.0
PACE_PART = 0.5
ATTEMPTS_MAX = 3
QUOTA_CODE = ProblemCode.QUOTA_EXCEEDED.value
ONE_WAY_TRIPS_MIN = 4
"""A cycle is two writes, and each needs at least a round trip between two nodes."""

WINDOW_S = 10.0
WINDOW = {Load("own", 64): 0.65, Load("one-lock", 16): 0.35}
"""The loads of a window of the warm-up, and their shares of it."""
RAMP_S = 0.25
"""How long load.c runs before it starts to count."""


@dataclass
class Bench:
    """Running services, the load program, and where the results go."""

    program: Path
    services: dict[str, Service]
    seconds: float
    results: Results

    def warm(self, name: str, seconds_max: float) -> None:
        """Load a service until it is steady, and note how that went.

        A relay has no delay yet: it would hide how far a JIT compiler has come.
        """
        service, window_s = self.services[name], min(WINDOW_S, seconds_max)

        def window() -> list[float]:
            rates = [
                self.run_load(name, load, service.ports, window_s * part - RAMP_S).rate
                for load, part in WINDOW.items()
            ]
            say(f"{name} warms up: {' and '.join(f'{rate:,.0f}' for rate in rates)} a second")
            return rates

        found = warm_up(window, int(seconds_max / window_s))
        service.rest()
        verdict = ""
        if found.windows >= 2 * COMPARED or name == "zookeeper":
            rates = "; ".join(
                f"{load.label}: from {one[0]:,.0f} to {one[-1]:,.0f}/s"
                for load, one in zip(WINDOW, found.rates, strict=True)
            )
            verdict = f", {'steady' if found.is_steady else 'NOT steady'} ({rates})"
        self.note(name, f"{service.version}, warmed up for {found.windows * window_s:g} s{verdict}")

    def note(self, name: str, text: str) -> None:
        where = ", behind the relay" if self.services[name].relay else ""
        self.results.add(Note(f"{TITLES[name]}{where}: {text}."))

    def compare(self, load: Load, paced: Collection[str]) -> None:
        """Measure every service's rate, then the latency of ``paced`` at a rate that all
        sustain."""
        runs = {name: run for name in self.services if (run := self.turn(name, load))}
        for name in runs:
            if name in paced:
                self.turn(name, load, PACE_PART * min(run.rate for run in runs.values()))

    def turn(self, name: str, load: Load, pace: float = 0.0) -> Run | None:
        """Measure and record one run; a run between zones is repeated if the leader changed.

        Returns None if plain keys have filled the table: the run would time only refusals.
        """
        service = self.services[name]
        for _ in range(ATTEMPTS_MAX):
            ports = service.followers_first()
            run = self.observe(name, load, ports, pace)
            is_valid = load.kind != "zones" or service.followers_first() == ports
            service.rest()
            if service.keys == "plain" and QUOTA_CODE in run.refusals:
                self.note(name, f"no figure for {load.label}, because the table of keys was full")
                return None
            if is_valid:
                self.results.add(run)
                figure = f"p99 {run.p99_ms:.1f} ms" if pace else f"{run.rate:,.0f} a second"
                say(f"clients: {load.label}; {name}: {figure}")
                return run
            self.note(name, "a run was discarded, because the leader changed")
        raise SystemExit(f"{name} keeps changing its leader: use a quiet machine")

    def observe(self, name: str, load: Load, ports: list[int], pace: float) -> Run:
        """Load a service, and add what its log, its relay and the others did meanwhile."""
        service = self.services[name]
        others = [pid for other, one in self.services.items() if other != name for pid in one.pids]
        first_index = service.commit_index() if service.commit_index else 0
        if service.relay:
            service.relay.set_delay(load.delay_ms)
        before_s, began_s = family_cpu_s(others), time.monotonic()
        run = self.run_load(name, load, ports, self.seconds, pace)
        run.others_cpu = (family_cpu_s(others) - before_s) / (time.monotonic() - began_s)
        if not run.count and QUOTA_CODE not in run.refusals:
            raise SystemExit(f"{name} completed no cycle: use a quiet machine, or more --seconds")
        if service.commit_index:
            run.entries = service.commit_index() - first_index
        if service.relay and run.count:
            traffic = service.relay.set_delay(load.delay_ms)
            run.relayed_chunks, run.relayed_ms = traffic.chunks, traffic.held_ms
            check_relayed(service, run)
        return run

    def run_load(
        self, name: str, load: Load, ports: list[int], seconds: float, pace: float = 0.0
    ) -> Run:
        """Run the load program to its end."""
        service = self.services[name]
        ended = subprocess.run(
            generator_command(self.program, service.protocol, load, ports, seconds, pace),
            env=generator_environment(load, service.keys, service.token),
            check=True,
            stdout=subprocess.PIPE,
            text=True,
            timeout=seconds + LOAD_S_MAX,
        )
        return Run(name, load, pace, **json.loads(ended.stdout))


def check_relayed(service: Service, run: Run) -> None:
    """End the program unless the nodes' traffic went through the relay."""
    direct = [
        ports
        for ports in direct_connections(service.node_pids)
        if service.election_ports.isdisjoint(ports)
    ]
    if direct:
        evidence = f"they are connected directly, at the ports {sorted(direct)}"
    elif run.relayed_chunks < ONE_WAY_TRIPS_MIN * run.total:
        evidence = f"it forwarded only {run.relayed_chunks} chunks for {run.total} cycles"
    elif run.p50_ms < ONE_WAY_TRIPS_MIN * run.load.delay_ms:
        evidence = f"a cycle took only {run.p50_ms} ms, less than two round trips"
    else:
        return
    raise SystemExit(f"the nodes of {run.service} bypass the relay: {evidence}")
