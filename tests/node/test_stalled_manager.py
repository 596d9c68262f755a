"""What the cluster shows of a manager that cannot read the Raft log, and init outside a cluster."""

from functools import partial

from swarmpy.api import render
from swarmpy.ports import InitRequest, UnreadableError
from tests.node.test_broken_log import Site


def test_a_manager_that_cannot_apply_the_log_is_shown_as_stalled():
    site = Site(managers=3)

    def unreadable(index, entry):
        raise UnreadableError("a newer swarmpy wrote it")

    async def scenario():
        follower = next(name for name in ("m2", "m3") if not site.box(name).program_state["leads"]())
        site.node(follower)._member._manager.store.apply = unreadable
        await site.serve(1)
        key, store = site.view(follower).node_id, site.node("m1")._member._manager.store
        await site.until(lambda: store.world.nodes[key].description.stalled)
        state, managers = await site.on("m1", site.control("m1").world_and_managers)
        shown = render.node(state.nodes[key], state.cluster, managers)["ManagerStatus"]
        assert (shown["Reachability"], "a newer swarmpy wrote it" in shown["Stalled"]) == (
            "unreachable",
            True,
        )

    site.run(scenario)


def test_force_new_cluster_on_a_node_in_no_cluster_initialises_one(monkeypatch):
    monkeypatch.setattr(
        "swarmpy.sim.scenarios.cluster.InitRequest", partial(InitRequest, force_new_cluster=True)
    )
    site = Site()

    async def scenario():
        await site.serve(1)
        assert (site.view("m1").state, site.view("m1").is_manager) == ("active", True)

    site.run(scenario)
