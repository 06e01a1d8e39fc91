"""A cluster on virtual time, with the steps that the tests of traffic rules share."""

from discoagent.core.entry import Kind
from discoagent.model.instance import Instance, packed_state


class Site:
    def __init__(self, hosts):
        self.hosts, self.wait = hosts, hosts.wait
        self._unplugged = {}

    def __getitem__(self, node):
        return self.hosts.agents[node]

    def add(self, node, *, joins=True):
        seeds = self.hosts.running()
        self.hosts.add(node).start()
        if seeds and joins:
            self[node].ask("join", addresses=[seeds[0].endpoint])
        return self[node]

    def register(self, node, service="api", **arguments):
        arguments = {"id": "1", "port": 80, "lifetime": ["static"], **arguments}
        return Instance.from_row(self[node].ask("register", service=service, **arguments)["row"])

    def change(self, action, service="api", *, on="ops", **arguments):
        return self[on].ask("change-traffic", action=action, service=service, **arguments)

    def rules(self, on="ops"):
        """Return the action, the tags and the node of each rule in force."""
        found = self[on].ask("traffic")["rules"]
        return [(it["action"], *it["tags"], *filter(None, [it["node"]])) for it in found]

    def instance(self, node, *, on="ops"):
        (row,) = self[on].rows("list", services=["api"], node=node)
        return Instance.from_row(row)

    def states(self, on="ops"):
        found = map(Instance.from_row, self[on].rows("list", services=["api"]))
        return {it.node: it.state for it in found}

    def record_states(self, node, *, on="ops"):
        """Return a list that gets the state after each later event of a node's instances."""
        states = []

        def record(events):
            states.extend(
                packed_state(it.entry.body) if it.entry else "removed"
                for it in events
                if it.node == node and (it.entry or it.before).kind is Kind.SERVICE
            )

        self[on].incarnation.context.driver.publish_to(record)
        return states

    def cut_off(self, node):
        network, endpoint = self.hosts.network, self[node].endpoint
        self._unplugged[endpoint] = network.listening[endpoint]
        network.unplug(endpoint)

    def heal(self):
        self.hosts.network.listening |= self._unplugged
        self._unplugged.clear()
        self.hosts.network.update_links()

    def wait_for_state(self, node, state, *, on="ops"):
        def is_so():
            return {it["node"]: it["state"] for it in self[on].ask("members")["members"]}[
                node
            ] == state

        self.hosts.wait_until(is_so)
