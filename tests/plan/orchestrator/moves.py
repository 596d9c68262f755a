"""Services whose tasks the planner moves, and the steps that carry out a move."""

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.lifecycle import TaskState
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.oracle import checked_planner

ORDERS = ("stop-first", "start-first")
ZONE = {"zone": "a"}
IN_ZONE = {"Placement": {"Constraints": ["node.labels.zone==a"]}}
ROUTED = {"Labels": {ROUTES_LABEL: "shop.test,port=80"}}


def web(order, replicas=4, parallelism=1, template=IN_ZONE, **extra):
    config = {"Order": order, "Parallelism": parallelism}
    return spec("web", replicas, template=template, UpdateConfig=config, **extra)


def starting(stage, key):
    return [task for task in stage.live(key) if task.status.state != TaskState.RUNNING]


def stop_old_tasks(stage):
    for task in stage.tasks():
        if task.desired > TaskState.RUNNING and task.status.state <= TaskState.RUNNING:
            stage.report(task, TaskState.SHUTDOWN)


def run_to_the_end(stage, key):
    """Start one task at a time. Return the fewest serving tasks and the most starting ones that were seen."""
    serving, in_flight = [], []
    while waiting := starting(stage, key):
        serving.append(len(stage.running(key)))
        in_flight.append(len(waiting))
        stop_old_tasks(stage)
        if any(task.only_pulls for task in waiting):
            stage.pull_images()
        elif unprepared := [task for task in waiting if task.status.state < task.desired == TaskState.READY]:
            stage.report(unprepared[0], TaskState.READY)
        else:
            stage.report(waiting[0], TaskState.RUNNING)
    return min(serving), max(in_flight)


def wait(stage, seconds):
    for _ in range(seconds):
        stage.advance(1)
        stop_old_tasks(stage)


def on_w1(text, *, spare=True, history=5):
    nodes = [
        make_node(name, labels=ZONE, availability=availability)
        for name, availability in (("w1", "active"), ("w2", "pause"))
    ]
    stage = PlanHarness(*nodes, planner=checked_planner(), history=history)
    stage.create_ingress()
    key = stage.create(text)
    stage.run_agents()
    if spare:
        stage.set_node("w2", availability="active")
    return stage, key, stage.running(key)
