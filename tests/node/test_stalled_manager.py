"""The status of a manager that cannot read the Raft log, and --force-new-cluster outside a cluster."""

from functools import partial

from swarmpy.api import render
from swarmpy.ports import InitRequest, UnreadableEntryError
from tests.node.cluster_harness import ClusterHarness


def test_a_manager_that_cannot_apply_the_log_is_shown_as_stalled():
    context = ClusterHarness(managers=3)

    def unreadable(index, entry):
        raise UnreadableEntryError("a newer swarmpy wrote it")

    async def scenario():
        follower = next(name for name in ("m2", "m3") if not context.box(name).program_state["leads"]())
        context.node(follower)._member._manager.store.apply = unreadable
        await context.serve(1)
        key, store = context.view(follower).node_id, context.node("m1")._member._manager.store
        await context.until(lambda: store.state.nodes[key].description.stalled)
        state, managers = await context.on("m1", context.control("m1").read_state_and_managers)
        shown = render.node(state.nodes[key], state.cluster, managers)["ManagerStatus"]
        assert (shown["Reachability"], "a newer swarmpy wrote it" in shown["Stalled"]) == (
            "unreachable",
            True,
        )

    context.run(scenario)


def test_force_new_cluster_on_a_node_in_no_cluster_initialises_one(monkeypatch):
    monkeypatch.setattr(
        "swarmpy.sim.scenarios.cluster.InitRequest", partial(InitRequest, force_new_cluster=True)
    )
    context = ClusterHarness()

    async def scenario():
        await context.serve(1)
        assert (context.view("m1").state, context.view("m1").is_manager) == ("active", True)

    context.run(scenario)
