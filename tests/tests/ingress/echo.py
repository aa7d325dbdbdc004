"""Describes each request, over HTTP and HTTPS. For Traefik it also plays a Docker with the one container of a file."""

import json
import os
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

FOLDER = Path(os.environ["FOLDER"])
STATUSES = {"/deny": 403, "/away": 302}


class Echo(BaseHTTPRequestHandler):
    def serve(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = sorted(f"> {name.lower()}: {value}" for name, value in self.headers.items())
        body = "\n".join([f"> {self.command} {self.path}", *headers, " " * 2000])
        if "/containers/json" in self.path:
            body = json.dumps([{"Id": "site"}])
        elif "/containers/site" in self.path:
            body = (FOLDER / "container.json").read_text()
        elif self.path.endswith("/version"):
            body = "{}"
        self.send_response(STATUSES.get(self.path, 200))
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Api-Version", "1.47")
        self.send_header("Remote-User", "ann")
        if self.path == "/away":
            self.send_header("Location", "https://login.test/")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body.encode())

    do_GET = do_HEAD = do_POST = serve


plain, secure = (ThreadingHTTPServer(("127.0.0.1", int(os.environ[name])), Echo) for name in ["PORT0", "PORT1"])
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(FOLDER / "cert.pem", FOLDER / "key.pem")
secure.socket = context.wrap_socket(secure.socket, server_side=True)
threading.Thread(target=secure.serve_forever).start()
plain.serve_forever()
