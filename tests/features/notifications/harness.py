"""A planner harness that collects the notifications for a receiver."""

from swarmpy.features.notifications.plan import alerts
from swarmpy.features.notifications.plan.timers import Timers
from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Receiver
from swarmpy.plan.problems.registry import find_problems
from tests.features.rules import RULES
from tests.plan.harness import SECOND, PlanHarness, make_node, spec
from tests.plan.leader import describe_command
from tests.plan.problems.harness import facts_of


class Watched(PlanHarness):
    def __init__(self):
        super().__init__(make_node("w1"), make_node("w2"))
        self.titles, self.bodies, self.extra = [], [], []
        self.submit(c.AddReceiver(receiver=Receiver(id="r", name="", url="json://h/s3cret", service="JSON")))
        self.new_leader()

    @property
    def receiver(self):
        return self.state.receivers["r"]

    def submit(self, command):
        changes, _ = RULES.table.find(command).admit(self.now, self.state, command)
        self.audit = describe_command(self.state, command, changes, None)
        self.put(*changes)

    def new_leader(self):
        self.timers = Timers(self.now, self.now)

    def wait(self, seconds):
        """Return the titles of the messages that are queued within this time."""
        titles = []
        for _ in range(seconds // 2):
            self.now += 2 * SECOND
            facts = facts_of(self)
            problems = find_problems(facts, RULES, superseded=True) + self.extra
            self.timers = self.timers.observe(self.now, problems)
            if command := alerts.plan(facts, problems, self.timers, self.receiver):
                self.submit(command)
                assert (self.audit, alerts.plan(facts, problems, self.timers, self.receiver)) == ([], None)
                titles += [message.title for message in command.messages]
                self.bodies += [message.body for message in command.messages]
        return titles

    def node(self, state, seconds):
        self.set_node("w1", state=NodeState[state.upper()])
        self.run_agents()
        return self.wait(seconds)

    def pin(self, name, node="w1"):
        key = self.create(spec(name, template={"Placement": {"Constraints": [f"node.hostname=={node}"]}}))
        self.run_agents()
        return key
