"""Messages of bytes over broadcasts, for the adapters of Django Channels and Socket.IO.

pieces      splits a message into payloads, and joins them again; pure
sending     sends one message after another, and waits for an agent that is away
receiving   makes messages of what a listener gets, and logs what is lost or malformed
names       the rule for the name of an application
threads     starts a thread with the first call that needs it
forks       gives each process its own state
"""

from discoagent.system.releases import warn_if_mixed

warn_if_mixed()
