"""Streams 100 records to the URL in the first argument, with the retries of requests, and prints the status.

After 40 records, it waits for the end of its standard input, so that the test can cut the connection there.
"""
import sys

import requests
from urllib3.util import Retry

lines = [b'{"item":"%d"}\n' % n for n in range(1, 101)]


def body():
    yield from lines[:40]
    sys.stdin.read()
    yield from lines[40:]


session = requests.Session()
session.trust_env = False
session.mount("http://", requests.adapters.HTTPAdapter(max_retries=Retry(total=1, allowed_methods=["POST"])))
headers = {"Idempotency-Key": "a", "Body-Length": str(sum(map(len, lines)))}
print(session.post(sys.argv[1], data=body(), headers=headers).status_code)
