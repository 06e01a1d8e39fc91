"""An agent that prints, when it gets SIGUSR1, the modules of the classes of its objects."""

import gc
import signal

from discoagent.agent.command import main


def built_modules(agent):
    """Ask such an agent. The objects of its imports are frozen, and do not count."""
    agent.signal(signal.SIGUSR1)
    return agent.logged("built: ").split()


def _tell(*_):
    print("built:", *{str(type(it).__module__) for it in gc.get_objects()}, flush=True)


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, _tell)
    main()
