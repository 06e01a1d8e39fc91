"""Sends POSTs without retries, and prints the same lines as `caller.mjs`."""

import itertools
import sys
import time

import requests

with requests.Session() as session:
    for number in itertools.count():
        began = time.time()
        try:
            response = session.post(f"{sys.argv[1]}/python-{number}", data="x", timeout=10)
            outcome = f"{response.status_code} {response.text}"
        except requests.RequestException as error:
            outcome = f"error {error}"
        print(f"python-{number}", began, outcome.strip(), flush=True)
        time.sleep(0.03)
