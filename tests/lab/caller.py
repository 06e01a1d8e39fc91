"""A client that looks services up at the doors of a fleet, and calls them without a retry.

    python caller.py PAUSE TOKEN CA_FILE DOOR...

It prints a line for each call. Each door is the first choice of one thread, which asks the next
if that one is away. A call is lost if it gets no instance, or if that instance does not answer.
"""

import http.client
import itertools
import json
import os
import ssl
import sys
import threading
import time
from contextlib import closing, suppress

SERVICES = ("web", "db", "cache")
DOOR_SECONDS, CALL_SECONDS = 3, 20
FAILURES = (OSError, http.client.HTTPException)

pause, token, ca_file, *doors = sys.argv[1:]
context = ssl.create_default_context(cafile=ca_file)
context.check_hostname = False


def get(connection, path, headers):
    with closing(connection):
        connection.request("GET", path, headers=headers)
        answer = connection.getresponse()
        return answer.status, answer.read()


def resolve(service, choices):
    for door in choices * 2:
        with suppress(*FAILURES):
            connection = http.client.HTTPSConnection(door, timeout=DOOR_SECONDS, context=context)
            headers = {"Authorization": f"Bearer {token}"}
            status, body = get(connection, f"/v1/resolve/{service}", headers)
            if status < 500:
                return json.loads(body)[0] if status == 200 else None
    return None


def call(service, choices):
    if (found := resolve(service, choices)) is None:
        return f"lost {service}: no instance"
    connection = http.client.HTTPConnection(found["address"], found["port"], timeout=CALL_SECONDS)
    try:
        get(connection, "/", {})
    except FAILURES as error:
        return f"lost {service} on {found['node']}: {error!r} at {time.strftime('%X')}"
    return f"served {service} {found['node']}"


def keep_calling(choices):
    for service in itertools.cycle(SERVICES):
        os.write(1, f"{call(service, choices)}\n".encode())
        time.sleep(float(pause))


threading.excepthook = lambda it: os.write(1, f"lost a thread: {it.exc_value!r}\n".encode())
for first in range(len(doors)):
    threading.Thread(target=keep_calling, args=(doors[first:] + doors[:first],)).start()
