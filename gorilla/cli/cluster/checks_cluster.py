"""The doctor's checks of the cluster as a whole: members, quorum, leader, lag. No I/O."""

from collections import defaultdict
from collections.abc import Iterator

from gorilla.cli.cluster.evidence import Address, Evidence
from gorilla.cli.failures import OTHER_NODES
from gorilla.diagnosis.cluster import check_lag, check_quorum, check_view, until_up
from gorilla.diagnosis.findings import Check, Finding, bad, ok, warning
from gorilla.diagnosis.members import is_up
from gorilla.diagnosis.node import UNTIL_STARTED, check_ready
from gorilla.wire.cluster import ClusterBody


def check_cluster(evidence: Evidence) -> Iterator[Finding]:
    """Yield all findings about the cluster as a whole."""
    yield from _reachable(evidence)
    view = evidence.best
    if view is None:
        return
    yield from check_quorum(view)
    yield from check_view(view)
    yield from _agreement(evidence)
    reports = [one.report for one in evidence.nodes]
    for report in reports:
        yield from check_ready(report)
    yield from check_lag(view, reports)


def _reachable(evidence: Evidence) -> Iterator[Finding]:
    linked = {one.name for one in evidence.members if is_up(one)}
    reached = {one.answering for one in evidence.reached}
    for one in evidence.addresses:
        if one.looks:
            yield ok(Check.REACHABLE, one.label, f"{one.url} answers in {_answer_ms(one):.1f} ms.")
        elif one.is_denied:
            yield _denied(one, is_accepted_elsewhere=bool(evidence.reached))
        elif one.starting is not None:
            yield bad(Check.READY, one.label, f"It is starting: {one.starting}.", UNTIL_STARTED)
        elif one.member is None:
            is_default = evidence.settings.source.startswith("default")
            repair = "Start it, repair the network to it, or remove it from the endpoints."
            yield bad(
                Check.REACHABLE,
                one.label,
                f"No node answers at {one.url}: {one.failure}.",
                _remedy(one, f"Start it. {OTHER_NODES}" if is_default else repair),
            )
        elif one.member in linked:
            if one.member in reached:
                continue  # at another address, which has its own finding
            grade = bad if one.given else warning
            yield grade(
                Check.REACHABLE,
                one.label,
                f"{one.url} answers the other members, but not this machine: {one.failure}.",
                _remedy(
                    one,
                    "If clients need it, repair the network. If not, run the doctor closer to it.",
                ),
            )
        else:
            yield _down(one)


def _answer_ms(address: Address) -> float:
    return min(look.answered_s - look.asked_s for look in address.looks) * 1e3


def _denied(address: Address, *, is_accepted_elsewhere: bool) -> Finding:
    remedy = "Give a valid token with --token, GORILLA_TOKEN or a context."
    if is_accepted_elsewhere:
        remedy = "Other nodes accept it: compare their time of day and their access settings."
    # Clients may be meant to use only the endpoints, such as a balancer that adds the proof.
    grade = bad if address.given else warning
    text = f"It answers, but refuses this client with {address.failure}."
    return grade(Check.ACCESS, address.label, text, remedy)


def _down(address: Address) -> Finding:
    return bad(
        Check.REACHABLE,
        address.label,
        f"No node answers at {address.url}: {address.failure}.",
        _remedy(address, until_up(address.member or address.host)),
    )


def _remedy(address: Address, otherwise: str) -> str:
    """Return what to do about an address that gives no answer which this machine accepts."""
    if address.certificate is not None and address.certificate.failure:
        return "Something answers there: see the finding on its certificate."
    return otherwise


def _agreement(evidence: Evidence) -> Iterator[Finding]:
    seen = (one.view for one in evidence.addresses)
    views = [view for view in seen if view is not None and view.cluster_id]
    if not views:
        return
    found = [*_one_cluster(views), *_one_leader(views), *_one_state(views)]
    if found:
        yield from found
        return
    view = max(views, key=lambda one: one.term)
    told = len({one.node for one in views})
    nodes = "The one node that answers is" if told == 1 else f"{told} nodes are all"
    yield ok(Check.AGREEMENT, view.name, f"{nodes} in term {view.term}.")


def _one_cluster(views: list[ClusterBody]) -> Iterator[Finding]:
    nodes: dict[str, set[str]] = defaultdict(set)
    for view in views:
        nodes[view.cluster_id].add(view.node)
    if len(nodes) > 1:
        parts = " and ".join(", ".join(sorted(names)) for names in nodes.values())
        yield bad(
            Check.AGREEMENT,
            "clusters",
            f"The addresses belong to {len(nodes)} clusters: {parts}.",
            "Correct the endpoints: a lock in one cluster means nothing in the other.",
        )


def _one_leader(views: list[ClusterBody]) -> Iterator[Finding]:
    newest = max(views, key=lambda view: (view.term, view.leader is not None))
    leaders: dict[int, set[str]] = defaultdict(set)
    for view in views:
        if view.role == "leader":
            leaders[view.term].add(view.node)
        if view.term < newest.term:
            yield warning(
                Check.AGREEMENT,
                view.node,
                f"It is in term {view.term}, but {newest.node} is in term {newest.term}.",
                "It is cut off from the others, or an election is in progress: check again.",
            )
        elif view.leader != newest.leader:
            yield warning(
                Check.AGREEMENT,
                view.node,
                f"It {_leader(view)}, but {newest.node} {_leader(newest)}.",
                "Check again in a few seconds. If they still differ, check its log.",
            )
    for term, names in leaders.items():
        if len(names) > 1:
            yield bad(
                Check.AGREEMENT,
                "leaders",
                f"{' and '.join(sorted(names))} each say that they lead term {term}.",
                "This must never happen: stop all but one, keep their data directories, report it.",
            )


def _leader(view: ClusterBody) -> str:
    return "knows no leader" if view.leader is None else f"says that {view.leader.name} leads"


def _one_state(views: list[ClusterBody]) -> Iterator[Finding]:
    chains: dict[tuple[str, int], dict[str, str]] = defaultdict(dict)
    for view in views:
        chains[view.cluster_id, view.applied_index].setdefault(view.chain, view.node)
    for (_, index), nodes in chains.items():
        if len(nodes) > 1:
            yield bad(
                Check.AGREEMENT,
                "state",
                f"{' and '.join(sorted(nodes.values()))} applied {index} entries, but differ.",
                "This must never happen: keep their data directories, report it with their logs.",
            )
