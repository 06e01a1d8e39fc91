"""An agent whose Hellos are all lost. It answers those of others."""

from discoagent.agent import context
from discoagent.agent.command import main
from discoagent.core.messages import Hello
from discoagent.mesh.transport import Transport


class WithoutHellos(Transport):
    def send(self, endpoints, message):
        if not isinstance(message, Hello):
            super().send(endpoints, message)


if __name__ == "__main__":
    assert context.Transport is Transport
    vars(context)["Transport"] = WithoutHellos
    main()
