"""Faults to plant in copies of the clients, each with the row and the rule that must catch it."""

import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from tests.support.conformance.clients import CLIENTS, Client
from tests.support.conformance.table import TABLE, Scenario
from tests.support.tree import ROOT

JAVASCRIPT = "clients/javascript/gorilla.mjs"
BATCHING = "gorilla/client/transports/batching.py"
BATCH = "gorilla/client/core/batch.py"
ACQUIRE = "gorilla/client/core/acquire.py"

_Edit = tuple[str, str]
"""The correct text, and the faulty text that replaces it."""
_NO_BACKGROUND_UNDO = ("if not spec.is_private or registry.is_forked:", "if True:")


@dataclass(frozen=True)
class PlantedFault:
    name: str
    client_name: str
    row: str
    rule: str
    """A safety rule or an expectation of the oracle."""
    path: str
    correct: str
    faulty: str

    @property
    def edits(self) -> list[_Edit]:
        """The fault, and the removal of a second defence that would hide it."""
        is_hidden = (self.path, self.rule) == (ACQUIRE, "leaves the lock free")
        return [(self.correct, self.faulty), *[_NO_BACKGROUND_UNDO] * is_hidden]

    @property
    def client(self) -> Client:
        return next(one for one in CLIENTS if one.name == self.client_name)

    @property
    def scenario(self) -> Scenario:
        return next(one for one in TABLE if one.name == self.row)

    def plant(self, directory: Path) -> Client:
        """Return the client with this fault, whose source is a copy in ``directory``."""
        for top in ("gorilla", "clients"):
            shutil.copytree(ROOT / top, directory / top)
        source = (directory / self.path).read_text()
        for correct, faulty in self.edits:
            assert source.count(correct) == 1, f"{self.name} no longer fits {self.path}"
            source = source.replace(correct, faulty)
        (directory / self.path).write_text(source)
        return replace(self.client, name=self.name, source=directory)


def _in_both(
    name: str, row: str, rule: str, path: str, python: _Edit, javascript: _Edit
) -> tuple[PlantedFault, ...]:
    """Return the same fault for each of the two clients that batch their calls."""
    return (
        PlantedFault(f"{name} in AsyncClient", "AsyncClient", row, rule, path, *python),
        PlantedFault(f"{name} in JavaScript", "JavaScript", row, rule, JAVASCRIPT, *javascript),
    )


def _before(correct: str, added: str) -> _Edit:
    return correct, added + correct


BATCH_FAULTS = (
    *_in_both(
        "extensions have no batches of their own",
        "an extension shares no batch with acquires",
        "11 batch",
        "gorilla/client/calls/call.py",
        ('EXTENSIONS_LANE: Final = "extensions"', "EXTENSIONS_LANE: Final = HOLDS_LANE"),
        ('method === "PUT" ? EXTENSIONS : OTHER_WRITES', "OTHER_WRITES"),
    ),
    *_in_both(
        "an extension waits for the batches in flight",
        "an extension does not wait for a batch",
        "extends past a batch",
        BATCHING,
        _before(
            "others = counts[lane]", "while self._batches: await asyncio.sleep(0.01)\n        "
        ),
        _before(
            "if (!this.#gathered.length) this.#flushAfterTurn();",
            "while (request.call.lane === EXTENSIONS && this.#calls) await pause(10);",
        ),
    ),
    *_in_both(
        "a waiter joins a batch",
        "a waiter does not wait for a batch",
        "11 batch",
        "gorilla/client/calls/locks.py",
        ("type(body) is AcquireBody and not body.wait", "type(body) is AcquireBody"),
        ("lane: queues || ", "lane: "),
    ),
    *_in_both(
        "a cancelled call in a batch is not undone",
        "a cancelled call is undone, and its batch goes on",
        "leaves the lock free",
        ACQUIRE,
        _before(
            "is_undone = await undo(requester, calls, release, pause_s)",
            "if batch_end: return\n        ",
        ),
        _before("this.#abandon(acquisition);", "if (acquisition.batchEnded) return;"),
    ),
    *_in_both(
        "a cancelled call hangs up its batch",
        "a cancelled call is undone, and its batch goes on",
        "keeps the batch",
        BATCHING,
        ("if all(member.outcome.done()", "if any(member.outcome.done()"),
        ("if (!this.#waiting.size) this.#stop.abort();", "this.#stop.abort();"),
    ),
    *_in_both(
        "an undo assumes that the batch has arrived",
        "a cancelled call's batch arrives after its undo",
        "leaves the lock free",
        ACQUIRE,
        ("calls.insert(0, call)", "pass"),
        _before(
            "this.#abandon(acquisition);",
            "if (acquisition.batchEnded) return void this.#undo(acquisition);",
        ),
    ),
    PlantedFault(
        "an undo that failed is not repeated after the batch",
        "AsyncClient",
        "a cancelled call's batch arrives after its undo has failed",
        "leaves the lock free",
        ACQUIRE,
        "if not is_undone and batch_end is not None:",
        "if False:",
    ),
    *_in_both(
        "an operation has no key",
        "each call repeats its key after a lost response to a batch of acquires",
        "repeats its keys",
        BATCH,
        ("UNSET if call.key is None else call.key", "UNSET"),
        (',"idempotencyKey":${JSON.stringify(key)}', ""),
    ),
    *_in_both(
        "a lost batch has done nothing",
        "a lost batch, then an outage",
        "6 error",
        BATCHING,
        ("return [error] * count", "return [NotSent(str(error))] * count"),
        ("this.#members.map(() => failureOf(error))", 'this.#members.map(() => ({ why: "lost" }))'),
    ),
    *_in_both(
        "a lease counts from the response to its batch",
        "a lease counts from the request of its slow batch",
        "1 overlap",
        "gorilla/client/core/retry.py",
        (
            "value=value, sent_s=sent_s,",
            "value=value, sent_s=self._io.now_s() if self._call.batch_lane else sent_s,",
        ),
        (
            "text: result.text, sent }",
            "text: result.text, sent: result.text ? sent : new Moment() }",
        ),
    ),
    *_in_both(
        "a proxy's refusal of a batch is not remembered",
        "a proxy that refuses batches gets single calls",
        "stops batching",
        BATCHING,
        ("self.now_s() + BATCHING_SUSPENSION_S", "-inf"),
        ("onRefusal(endpoint);", ";"),
    ),
    *_in_both(
        "a node's 404 for a batch is the response to each call",
        "a node without batches gets single calls",
        "succeeds",
        BATCH,
        ("return is_refusal and ", "return is_refusal and status != 404 and "),
        ("![401, 408, 429]", "![401, 404, 408, 429]"),
    ),
)

FAULTS = (
    *BATCH_FAULTS,
    PlantedFault(
        "an extension counts from its response",
        "JavaScript",
        "a slow extension counts from its request",
        "1 overlap",
        JAVASCRIPT,
        "shortestMs(leases), sent];",
        "shortestMs(leases), new Moment()];",
    ),
    PlantedFault(
        "a 504 means that nothing was done",
        "JavaScript",
        "every grant ends in a 504",
        "6 error",
        JAVASCRIPT,
        "isUncertain: status >= 500 && status !== 503",
        "isUncertain: false",
    ),
    PlantedFault(
        "a process has one owner",
        "JavaScript",
        "a twin waits for its turn, single",
        "1 overlap",
        JAVASCRIPT,
        '.join("")}/${newId()}`;',
        '.join("")}`;',
    ),
    PlantedFault(
        "a stopped command has succeeded",
        "gorilla run",
        "stopped work leaves its label open",
        "4 label",
        "gorilla/cli/run/job.py",
        "if code == ExitCode.OK and self.wrapper.termination_signal is not None:",
        "if False:",
    ),
    PlantedFault(
        "an exit from a signal handler has succeeded",
        "Client",
        "stopped work leaves its label open",
        "4 label",
        "gorilla/client/core/exits.py",
        "if _is_signal_handler(trace.tb_frame, trace.tb_next.tb_frame):",
        "if False:",
    ),
    PlantedFault(
        "a used connection that breaks has sent nothing",
        "Client",
        "a lost grant on a used connection, then an outage",
        "6 error",
        "gorilla/client/transports/blocking.py",
        "attempt.is_sent = True",
        "attempt.is_sent = not connection._idle_since_s",
    ),
    PlantedFault(
        "the number of a slot does not rise",
        "JavaScript",
        "a lost grant is the one that is held",
        "10 numbering",
        JAVASCRIPT,
        "seq=${++this.#slot.number}",
        "seq=1",
    ),
    PlantedFault(
        "a waiter trusts a silent node for long",
        "JavaScript",
        "a waiter collects a grant that a silent node swallowed, single",
        "recovers soon",
        JAVASCRIPT,
        "const SHORT_SLICE_S = 4;",
        "const SHORT_SLICE_S = 30;",
    ),
    PlantedFault(
        "a request that net/http repeats was sent once",
        "Go",
        "a lost grant on a used connection, then an outage",
        "6 error",
        "clients/go/connections.go",
        "t.connections.Load() > 1 || ",
        "",
    ),
    PlantedFault(
        "work that returns nil after its context has succeeded",
        "Go",
        "stopped work leaves its label open",
        "4 label",
        "clients/go/hold.go",
        "case ctx.Err() != nil && ",
        "case false && ",
    ),
)
