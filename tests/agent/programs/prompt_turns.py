"""An agent that ends a turn right after each message of a peer, as if that turn was already due."""

from discoagent.agent.command import main
from discoagent.agent.driver import Driver
from discoagent.agent.peers import discovery

receive = Driver.receive


def receive_and_end_turn(self, *arguments, **options):
    receive(self, *arguments, **options)
    self.end_turn()


if __name__ == "__main__":
    discovery.ALONE_AFTER = 3_600.0  # only a Welcome makes it ready, however slow the test is
    Driver.receive = receive_and_end_turn
    main()
