"""The simulated transport of requests and responses between clients and nodes."""

from tests.support.sim.clients.queueing import Call, QueueResponse
from tests.support.sim.clients.workload import Answer, Request
from tests.support.sim.machine.scheduler import Scheduler
from tests.support.sim.nodes import answering
from tests.support.sim.nodes.serving import serve
from tests.support.sim.record.history import Kind, Operation, QueueOperation, RequestSpec, Result
from tests.support.sim.record.observing import Observer


class RequestCarrier(Observer):
    """Carries requests to nodes and responses to clients, and tracks requests in flight."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(scheduler)
        self._rng = scheduler.random("world")
        self._open: dict[int, Request | Call] = {}

    def opened(self, request: Request | Call) -> None:
        """Register a request as in flight."""
        self._open[request.operation.number] = request

    def closed(self, request: Request | Call) -> None:
        """Unregister a request that is no longer in flight."""
        del self._open[request.operation.number]

    def new_operation(
        self, client: str, kind: Kind, resource: str, node: str, token: str | None
    ) -> Operation:
        """Record a client's new operation in the history."""
        operation = Operation(
            number=self._next_number(),
            client=client,
            kind=kind,
            resource=resource,
            node=node,
            invoked_at=self.scheduler.now,
            token=token,
        )
        self.history.operations.append(operation)
        return operation

    def new_ask(self, client: str, spec: RequestSpec, node: str) -> QueueOperation:
        """Record a queueing client's new operation in the history."""
        number, now = self._next_number(), self.scheduler.now
        ask = QueueOperation(number=number, client=client, spec=spec, node=node, invoked_at=now)
        self.history.asks.append(ask)
        return ask

    def _next_number(self) -> int:
        return len(self.history.operations) + len(self.history.asks)

    def client_latency(self) -> float:
        """Return how long a message between a client and a node takes (seconds)."""
        return self._rng.uniform(*self.profile.client_way_s)

    def arrive(self, request: Request | Call) -> None:
        """Deliver a request to its node, or fail it definitely if the node is down."""
        node = self.nodes.get(request.operation.node)
        if node is None or not node.is_up:
            self.reply(request, empty_response(request, Result.DEFINITE))
            return
        request.has_arrived = True
        server = answering.serve if isinstance(request, Call) else serve
        node.post(0.0, server, node, request, self.reply)

    def hang_up(self, call: Call) -> None:
        """Disconnect a caller; its node notices after a delay, if it is up."""
        self.scheduler.after(self.client_latency(), self._hung_up, call)

    def _hung_up(self, call: Call) -> None:
        node = self.nodes.get(call.operation.node)
        if node is not None and node.is_up:
            node.post(0.0, answering.hang_up, node, call)

    def reply(self, request: Request | Call, answer: Answer | QueueResponse) -> None:
        """Send a response to the client."""
        node = self.nodes.get(request.operation.node)
        answer.sent_at = node.machine.clock.true_s if node and node.is_up else self.scheduler.now
        arrives_at = answer.sent_at + self.client_latency()
        self.scheduler.at(arrives_at, request.client.answered, request, answer)


def empty_response(request: Request | Call, result: Result) -> Answer | QueueResponse:
    """Return a response that has only a result, for a request that no node answered."""
    return QueueResponse(result) if isinstance(request, Call) else Answer(result)
