"""A tiny shop. Its argument picks the program: migrate, web, worker or report."""

import hmac
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2

VERSION = "1"
ITEM_BYTES_MAX = 200
PASSWORD = Path("/run/secrets/db_password").read_text().strip()
KEY_NAME, _, KEY = Path("/run/secrets/key").read_text().strip().partition(":")


def sql(statement: str, *values: str) -> list[str]:
    """Commits a statement, and returns its first column. The timeouts end the wait for a machine that has died."""
    connection = psycopg2.connect(
        host="db", user="postgres", password=PASSWORD, connect_timeout=5, keepalives_idle=5, keepalives_interval=1, tcp_user_timeout=9000
    )
    with closing(connection), connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return [str(row[0]) for row in cursor] if cursor.description else []


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        try:
            status, lines = self.answer()
        except ValueError:
            status, lines = 400, ["that is no item"]
        except psycopg2.Error as error:
            self.log_error("%s", error)
            status, lines = 500, ["please try again later"]
        body = "".join(f"{line}\n" for line in lines).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def answer(self) -> tuple[int, list[str]]:
        match self.command, self.path:
            case "POST", "/orders":
                length = int(self.headers.get("Content-Length", 0))
                if not 0 < length <= ITEM_BYTES_MAX:
                    raise ValueError
                return 200, sql("INSERT INTO orders (item) VALUES (%s) RETURNING item", self.rfile.read(length).decode())
            case "GET", "/orders":
                return 200, sql("SELECT item FROM orders ORDER BY id")
            case "GET", "/versions":
                return 200, [f"web|{VERSION}|{KEY_NAME}", *sql("SELECT name || '|' || version FROM programs")]
            case "GET", "/admin":
                return 200, summary()
            # It does not ask the database, since a restart of this container would not bring that back.
            case "GET", "/health" | "/":
                return 200, ["open"]
        return 404, ["not found"]


def summary() -> list[str]:
    return sql("SELECT 'orders in the last day: ' || count(*) FROM orders WHERE at > now() - interval '1 day'")


def migrate() -> None:
    sql("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, item text, at timestamptz DEFAULT now())")
    sql("CREATE TABLE IF NOT EXISTS programs (name text PRIMARY KEY, version text)")


def web() -> None:
    ThreadingHTTPServer(("", 8000), Shop).serve_forever()


def worker() -> None:
    """Writes a signed receipt for each order that is a day old."""
    while True:
        try:
            sql("INSERT INTO programs VALUES ('worker', %s) ON CONFLICT (name) DO UPDATE SET version = excluded.version", f"{VERSION}|{KEY_NAME}")
            for order in sql("SELECT id FROM orders WHERE at < now() - interval '1 day'"):
                receipt = Path("/spool", order)
                if not receipt.exists():
                    receipt.write_text(f"{KEY_NAME}:{hmac.new(KEY.encode(), order.encode(), 'sha256').hexdigest()}\n")
        except psycopg2.Error as error:
            print(error, file=sys.stderr)
        time.sleep(2)


def report() -> None:
    print(*summary())


if __name__ == "__main__":
    {"migrate": migrate, "web": web, "worker": worker, "report": report}[sys.argv[1]]()
