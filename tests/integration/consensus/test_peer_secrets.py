"""The cluster secret is changed node by node: every member stays linked with every other."""

import itertools

import msgspec
import pytest

from gorilla.config.values import Secret
from gorilla.consensus.peers.handshake import (
    AcceptorHandshake,
    HandshakeSuccess,
    LinkRefused,
    NodeDescription,
)
from gorilla.consensus.peers.link import FrameDecoder, encode_frame
from tests.support.consensus.peers import cluster_of, on_both_loops, until_all_linked
from tests.support.network.streams import serving

OLD, NEW = Secret("the old secret of all nodes"), Secret("the new secret of all nodes")


async def restart(cluster, name, **settings):
    await cluster.networks[name].close()
    del cluster.networks[name], cluster.handlers[name]
    await until_all_linked(cluster)
    await cluster.start(name, **settings)
    await until_all_linked(cluster)


@pytest.mark.parametrize("order", list(itertools.permutations(("n1", "n2", "n3"))))
@on_both_loops
async def test_cluster_secret_can_be_rotated_in_any_node_order(order):
    async with cluster_of("n1", "n2", "n3", started=[]) as cluster:
        for name in order:
            await cluster.start(name, secret=OLD)
        await until_all_linked(cluster)

        for name in order:
            await restart(cluster, name, secret=NEW, previous_secret=OLD)
        for name in reversed(order):
            await restart(cluster, name, secret=NEW)


class FirstRelease:
    """A fake peer of an old release, which accepts connections and reads only the first proof."""

    def __init__(self, secret):
        self.secret = secret
        self.outcomes = []

    async def serve(self, reader, writer):
        me = NodeDescription(name="n1", id="id-n1", version="0.1.0", cluster_id="cluster")
        handshake, decoder = AcceptorHandshake(me, self.secret, lambda _info: None), FrameDecoder()
        while handshake.outcome is None and (data := await reader.read(65_536)):
            for message in decoder.messages(data):
                message.pop("another", None)
                for answer in handshake.receive(message):
                    writer.write(encode_frame(answer))
        self.outcomes.append(type(handshake.outcome))


@pytest.mark.parametrize(
    ("secret", "expected"), [(OLD, [HandshakeSuccess]), (NEW, [LinkRefused, HandshakeSuccess])]
)
@on_both_loops
async def test_dialer_tries_both_cluster_secrets_with_a_peer_of_an_old_release(secret, expected):
    old = FirstRelease(secret)
    async with serving(old.serve) as port, cluster_of("n1", "n2", started=[]) as cluster:
        cluster.membership["n1"] = msgspec.structs.replace(
            cluster.membership["n1"], peer=f"127.0.0.1:{port}"
        )
        _, calling = await cluster.start("n2", secret=NEW, previous_secret=OLD)
        await calling.until(lambda: calling.count("connected"))
        await calling.until(lambda: calling.count("disconnected"))

        assert old.outcomes[: len(expected)] == expected
