"""The recent requests to each task."""

from swarmpy.features.routes.agent.task_traffic import TaskHistory
from swarmpy.model.streams.traffic import CHECKPOINT_INTERVAL, CHECKPOINTS, Outcomes, TaskTraffic


def test_old_errors_expire_by_intervals_with_requests_and_not_by_time():
    history = TaskHistory()
    traffic = TaskTraffic(Outcomes(100, 100))
    assert history.complete("t", traffic).recent == traffic.total, "without checkpoints, its whole life"
    for step in range(100):
        history.checkpoint(step * CHECKPOINT_INTERVAL, {"t": traffic})
    assert history.complete("t", traffic).latest == traffic.total
    for step in range(100, 100 + CHECKPOINTS):
        traffic = TaskTraffic(traffic.total + Outcomes(10))
        history.checkpoint(step * CHECKPOINT_INTERVAL, {"t": traffic})
    found = history.complete("t", TaskTraffic(traffic.total + Outcomes(5, 5)))
    assert (found.recent, found.latest) == (Outcomes(295, 5), Outcomes(15, 5))
