"""Commits an order for each request, through a pool of one connection that has no timeout of any kind."""

import queue
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2

pool = queue.Queue()
pool.put(None)


def commit(order):
    connection = pool.get(timeout=0.3)
    try:
        # Like most pools, it keeps a connection on which only a statement has failed.
        if connection is None or connection.closed:
            connection = psycopg2.connect(host="db", user="postgres", keepalives=0)
        with connection, connection.cursor() as cursor:
            cursor.execute("INSERT INTO orders VALUES (%s)", [order])
    finally:
        pool.put(connection)


class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            commit(self.path[1:])
            status, text = 200, "committed"
        except (psycopg2.Error, queue.Empty) as error:
            status, text = 500, repr(error)
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(text.encode())


ThreadingHTTPServer(("", 8000), Shop).serve_forever()
