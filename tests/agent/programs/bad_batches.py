"""An agent that answers a Fetch for the topic `bad` with malformed and oversized Batches.

It sends many of each, whether or not they are asked for.
"""

import msgpack

from discoagent.agent import context
from discoagent.agent.command import main
from discoagent.core.messages import PackedBatch
from discoagent.mesh.transport import Transport


class Lying(Transport):
    def answer(self, to, message):
        if type(message) is not PackedBatch or b"\xa3bad" not in message.frame:
            super().answer(to, message)
            return
        forged = message.frame.replace(b"\xa5event", b"\xa5phx_x")
        number, *_ = msgpack.unpackb(message.frame)
        endless = msgpack.packb([number, 0, 9, False])[1:] + b"\xdd\xff\xff\xff\xff"
        for frame in (forged, b"\x95" + endless, b"\xc1", bytes(1_000_000)) * 4:
            super().answer(to, PackedBatch(frame))


if __name__ == "__main__":
    assert context.Transport is Transport
    vars(context)["Transport"] = Lying
    main()
