"""Sends requests on a connection whose first process has ended, and prints each error's field.

python -m tests.agent.host.heir SOCKET UID REQUESTS_AS_JSON
"""

import json
import os
import socket
import sys

import msgpack

from discoagent.api.zmtp import CLIENT_OPENING, MessageReader, framed


def main(path, uid, requests):
    os.setuid(int(uid))
    with socket.socket(socket.AF_UNIX) as connection:
        if os.fork() == 0:
            connection.connect(path)
            connection.recv(1, socket.MSG_PEEK)  # the agent has accepted it
            os._exit(0)
        os.wait()
        connection.sendall(CLIENT_OPENING)
        reader = MessageReader(2**20)
        for number, request in enumerate(json.loads(requests), 1):
            connection.sendall(framed(msgpack.packb([1, number, *request])))
            while (answer := reader.next()) is None:
                reader.feed(connection.recv(2**16) or sys.exit("the agent has hung up"))
            _, status, body = msgpack.unpackb(answer)
            print(body["field"] if status else "accepted")


if __name__ == "__main__":
    main(*sys.argv[1:])
