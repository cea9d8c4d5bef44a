#!/usr/bin/env bash
# Python's sseclient 0.0.27: reads the socket underneath the HTTP library, so it takes the framing of a chunked response
# for lines of the feed. If an event spans two chunks, it delivers the first part as the whole event, without an error.
# requests-sse 0.5.3 reads the same response correctly.
#
# Output seen: sseclient: 'total 12', requests-sse: 'total 1234'
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m pip install --quiet --target . sseclient==0.0.27 requests-sse==0.5.3 requests==2.34.2 urllib3==2.8.1
cat >check.py <<'PY'
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from requests_sse import EventSource
from sseclient import SSEClient


class Feed(BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'

    def do_GET(self):
        self.send_response_only(200)
        self.send_header('Content-Type', 'text/event-stream')
        self.send_header('Transfer-Encoding', 'chunked')
        self.send_header('Connection', 'close')
        self.end_headers()
        chunks = [b'data: total 12', b'34\n\n', b'']
        self.wfile.write(b''.join(b'%x\r\n%s\r\n' % (len(chunk), chunk) for chunk in chunks))


server = ThreadingHTTPServer(('127.0.0.1', 0), Feed)
Thread(target=server.serve_forever, daemon=True).start()
url = f'http://127.0.0.1:{server.server_port}/'

with EventSource(url) as source:
    received = (next(SSEClient(url)).data, next(source).data)
print('sseclient: %r, requests-sse: %r' % received)
assert received == ('total 12', 'total 1234')
PY
python3 check.py
