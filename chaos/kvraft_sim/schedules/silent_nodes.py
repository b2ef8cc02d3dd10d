"""Tests in which the node that real clients use falls silent."""

from kvraft_client._async.liveness import Liveness
from kvraft_client._policy.retry import Attempts
from kvraft_client._policy.silence import Doubt
from kvraft_sim.clients.silence import SilenceTrial
from kvraft_sim.cluster.grpc_proxy import GrpcProxy
from kvraft_sim.cluster.node import Settings
from kvraft_sim.cluster.rpc import Grpc
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.patches import Patch, replaced
from kvraft_sim.runtime.randomness import RandomStream
from kvraft_sim.schedules.scripting import Findings, mutant, schedule


@schedule(settings=Settings(replica=True))
def clients_leave_a_frozen_leader(world: World) -> Findings:
    """Calls, lock waiters, a watch and a new client are served soon after the election."""
    world.boot("A")
    network = Grpc(world.scheduler, world.front, world.nodes)
    SilenceTrial(world, network, RandomStream(0, "silence"), "trial").run("frozen", of_leader=True)
    network.close()
    return set()


@schedule(settings=Settings(replica=True))
def clients_leave_a_frozen_follower_behind_a_proxy(world: World) -> Findings:
    """The streams move, although other nodes keep responding on the same connection."""
    world.boot("A")
    network = GrpcProxy(world, RandomStream(0, "proxy"))
    SilenceTrial(world, network, RandomStream(0, "silence"), "trial").run("frozen", of_leader=False)
    network.close()
    return set()


# -- Mutants


@mutant(clients_leave_a_frozen_leader, "late-grant")
def streams_stay_on_a_silent_node() -> Patch:
    """Bug: only gRPC's ping moves a lock waiter or a watch away from a silent node."""
    return replaced(Liveness, "follow", lambda *_: 0)


@mutant(clients_leave_a_frozen_leader, "late-call")
def client_ignores_other_nodes_evidence() -> Patch:
    """Bug: a call waits for its attempt's timeout, although other nodes have a new leader."""
    return replaced(Liveness, "_is_enabled", lambda _: False)


@mutant(clients_leave_a_frozen_leader, "late-first-call")
def one_probe_uses_the_whole_timeout() -> Patch:
    """Bug: the health check of a silent endpoint leaves no time for the other endpoints."""
    return replaced(Attempts, "_connect_limit", lambda self, now: max(0.0, self.deadline - now))


@mutant(clients_leave_a_frozen_follower_behind_a_proxy, "late-grant")
def client_trusts_another_nodes_response() -> Patch:
    """Bug: a status from any node behind a proxy vouches for all streams of the connection."""
    return replaced(Doubt, "bypassed", lambda self, *status, **_: self.answered(*status))
