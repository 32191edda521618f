"""The decisions of the chart's hooks. ``test_kubernetes_page.py`` runs them in pods."""

import itertools

import pytest

from deploy.helm import hook
from tests.support.deploy.links import LINK_CASES, LinkedPods


def build_cluster(case: LinkedPods, members: int = 0) -> hook.Cluster:
    count = len(case.links)
    pods = [
        hook.Pod(
            f"gorilla-{number}",
            f"uid-{number}",
            hook.Node("no response")
            if links is None
            else hook.Node("", members or count, links, number == case.leader),
            is_outdated=str(number) in case.outdated,
            passes_probe=str(number) not in case.unready,
        )
        for number, links in enumerate(case.links)
    ]
    return hook.Cluster("locks", pods, replicas=count, available=count)


def cluster_with(*links: int | None, outdated: str = "", members: int = 0) -> hook.Cluster:
    return build_cluster(LinkedPods(links, outdated, evicted=None), members)


OLD, NEW = cluster_with(2, 2, 2, outdated="012"), cluster_with(2, 2, 2)


class ReplayedKubernetes:
    """Shows one state after another, and then stays at the last. Its time is virtual."""

    def __init__(self, *states: hook.Cluster | hook.ApiError) -> None:
        self._states = itertools.chain(states, itertools.repeat(states[-1]))
        self.evicted: list[int] = []

    def read_cluster(self) -> hook.Cluster:
        if isinstance(state := next(self._states), hook.ApiError):
            raise state
        return state

    def evict(self, pod: hook.Pod) -> None:
        self.evicted.append(pod.ordinal)

    def update(self) -> None:
        sleeps: list[float] = []
        hook.update(self, 30, sleeps.append, lambda: sum(sleeps))


@pytest.mark.parametrize("case", LINK_CASES.values(), ids=LINK_CASES)
def test_a_pod_is_evicted_only_while_the_others_are_linked_to_each_other(case):
    step = hook.choose_step(build_cluster(case))

    assert (step.evict and step.evict.ordinal) == case.evicted
    assert bool(step.obstacle) == (case.evicted is None)


@pytest.mark.parametrize("count", [3, 5])
def test_the_numbers_of_links_hide_no_broken_link_between_the_remaining_pods(count):
    pairs = list(itertools.combinations(range(count), 2))
    for choice in itertools.product((False, True), repeat=len(pairs)):
        broken = list(itertools.compress(pairs, choice))
        links = [count - 1 - sum(pod in pair for pair in broken) for pod in range(count)]

        step = hook.choose_step(cluster_with(*links, outdated="1"))

        assert bool(step.evict) == all(1 in pair for pair in broken)


def test_an_update_replaces_every_pod_and_has_a_timeout_for_each():
    outage = [hook.ApiError("Kubernetes did not respond")] * 10
    steps = [[*outage, *[cluster_with(2, 2, 2, outdated=old)] * 2] for old in ("012", "01", "0")]
    kubernetes = ReplayedKubernetes(*itertools.chain(*steps), NEW)

    kubernetes.update()

    assert kubernetes.evicted == [2, 1, 0]


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        (NEW._replace(is_observed=False), "has not taken up the change"),
        (OLD._replace(pods=OLD.pods[1:]), "2 pods instead of 3"),
        (OLD._replace(available=2), "less than minReadySeconds"),
        (OLD._replace(pods=[OLD.pods[0]._replace(is_leaving=True), *OLD.pods[1:]]), "deleted"),
        (cluster_with(1, 1, None), "gorilla-2: no response"),
        (cluster_with(2, 1, 1), "gorilla-1 is linked to 1 of 2"),
        (hook.ApiError("forbidden"), "forbidden"),
    ],
)
def test_an_obstacle_just_before_an_eviction_is_printed_and_fails_the_update(state, reason, capsys):
    kubernetes = ReplayedKubernetes(OLD, state)

    with pytest.raises(hook.HookError, match=reason):
        kubernetes.update()

    assert kubernetes.evicted == []
    assert capsys.readouterr().out.count(reason) == 1


@pytest.mark.parametrize(
    ("cluster", "reason"),
    [
        (cluster_with(4, 4, 4, 4, 4), "has 5 members"),
        (cluster_with(*[None] * 5), "not a ready member"),
        (cluster_with(None, 2, 2, 2, None, members=3), "not a ready member: gorilla-0"),
    ],
)
def test_replicas_that_may_leave_a_member_without_its_pod_are_refused(cluster, reason):
    with pytest.raises(hook.HookError, match=reason):
        hook.check_replicas(cluster, 3)


@pytest.mark.parametrize(
    "cluster",
    [cluster_with(), cluster_with(None, None, None), cluster_with(2, 2, 2, None, None, members=3)],
    ids=["installation", "repair", "members removed"],
)
def test_other_changes_pass_the_check_and_add_no_members(cluster):
    hook.check_replicas(cluster, 3)

    assert hook.list_additions(cluster, 3) == []


def test_growing_prints_a_line_for_each_pod_that_is_no_member_yet():
    _, first, second = hook.list_additions(NEW, 5)

    host = "gorilla-3.gorilla-nodes.locks.svc"
    assert first == f"  gorilla cluster add gorilla-3 --yes --http {host}:4000 --peer {host}:4100"
    assert hook.list_additions(cluster_with(3, 3, 3, 3, None, members=4), 5)[1:] == [second]


def test_an_adopted_cluster_keeps_its_name():
    adopted = OLD._replace(pods=[pod._replace(cluster_name_variable="shop") for pod in OLD.pods])

    hook.check_cluster_name(adopted, "shop")
    with pytest.raises(hook.HookError, match=r"--set config\.cluster\.name=shop"):
        hook.check_cluster_name(adopted, "gorilla")
