"""Adds renewal information (RFC 9773) to the directory of Debian's Pebble, which has none.

The certificate whose id is in the file `revoked` is due at once. Questions wait until that file exists.
"""

import json
import ssl
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT = int(sys.argv[1])
DIRECTORY = json.loads(sys.argv[2]) | {"renewalInfo": f"https://127.0.0.1:{PORT}/renewal"}
REVOKED = Path("revoked")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        answer = DIRECTORY
        if self.path != "/dir":
            while not (REVOKED.exists() and REVOKED.read_text()):
                time.sleep(0.1)
            year = 2020 if self.path == f"/renewal/{REVOKED.read_text()}" else 2200
            answer = {"suggestedWindow": {"start": f"{year}-01-01T00:00:00Z", "end": f"{year}-01-02T00:00:00Z"}}
        body = json.dumps(answer).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("pebble.pem", "pebble.key")
server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
