"""A web site for the comparisons with Caddy. The last segment of a path says what it does; by default it describes the request."""

import gzip
import hashlib
import os
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote_to_bytes, urlsplit

# Only one of the proxies adds these.
OWN_HEADERS = {"x-real-ip", "x-forwarded-port", "x-forwarded-prefix", "x-request-id", "via"}
TEXT = ("Content-Type", "text/plain")
FILE = b"0123456789" * 100_000
# The status, the headers and the body of each fixed response.
PAGES = {
    "file": (200, [TEXT, ("ETag", '"1"'), ("Cache-Control", "max-age=60")], FILE),
    "part": (206, [TEXT, ("Content-Range", "bytes 2-4/10")], b"234"),
    "cached": (304, [("ETag", '"1"')], None),
    "nothing": (204, [], None),
    "packed": (200, [TEXT, ("Content-Encoding", "gzip")], gzip.compress(b"packed")),
    "moved": (302, [("Location", "../next?a=%2F"), ("Set-Cookie", "a=1; Path=/")], b""),
    "login": (401, [TEXT, ("WWW-Authenticate", 'Basic realm="shop"')], b"who?"),
    "broken": (500, [TEXT], b"sorry"),
    "cookies": (200, [TEXT, *(("Set-Cookie", f"c{number}=1") for number in range(150))], b""),
    "download": (200, [TEXT, ("Content-Disposition", 'attachment; filename="caf\xe9"')], b"x"),
    "folded": (200, [TEXT, ("Content-Security-Policy", "default-src 'self';\r\n img-src *")], b"x"),
}


class Site(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self, status, headers, body):
        self.send_response(status)
        for name, value in headers:
            self.send_header(name, value)
        if body is not None:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if body and self.command != "HEAD":
            self.wfile.write(body)

    def read_body(self):
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while length := int(self.rfile.readline(), 16):
            body += self.rfile.read(length + 2)[:-2]
        self.rfile.readline()
        return body

    def serve(self):
        target = urlsplit(self.path)
        page = target.path.rsplit("/", 1)[-1]
        seconds = int(parse_qs(target.query).get("seconds", ["0"])[0])
        if page == "refuse":
            return self.respond(413, [TEXT, ("Connection", "close")], b"too large")
        body = self.read_body()
        if page in PAGES:
            return self.respond(*PAGES[page])
        if page == "socket":
            self.respond(101, [("Connection", "Upgrade"), ("Upgrade", "websocket")], None)
            self.close_connection = True
            return self.wfile.write(b"hello")
        if page == "events":
            self.respond(200, [("Content-Type", "text/event-stream"), ("Connection", "close")], None)
            for _ in range(seconds // 5):
                self.wfile.write(b"data: tick\n\n")
                time.sleep(5)
            return self.wfile.write(b"data: end\n\n")
        time.sleep(seconds)
        headers = [(name.lower(), value) for name, value in self.headers.items()]
        lines = [
            f"app {os.environ['MARATHON_APP_ID']}",
            f"{self.command} {unquote_to_bytes(self.path.encode('latin-1'))!r}",
            *(f"{name}: {value}" for name, value in sorted(headers) if name not in OWN_HEADERS),
            hashlib.sha256(body).hexdigest(),
        ]
        return self.respond(200, [TEXT], "\n".join(lines).encode())

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = serve

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


Server(("", int(os.environ["PORT"])), Site).serve_forever()
