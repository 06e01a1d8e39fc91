"""Ask a gateway as another one does: `python -m tests.lab.wan_asker ADDRESS KEY_FILE FRAME`.

The frame and the answer are in hex.
"""

import sys
from pathlib import Path

import zmq

from discoagent.mesh import curve
from discoagent.model.cluster_key import parse_keys

if __name__ == "__main__":
    address, key_file, frame = sys.argv[1:]
    (key,) = parse_keys(Path(key_file).read_text(encoding="ascii"), key_file)
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        curve.dial(dealer, key, curve.NodeKey.new())
        dealer.connect(f"tcp://{address}")
        dealer.send(bytes.fromhex(frame))
        print(dealer.recv().hex())
