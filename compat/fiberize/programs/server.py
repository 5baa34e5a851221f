"""A server with a thread for each connection, for benchmark.py. It takes one read for a request."""

import socketserver
import sys
from contextlib import suppress


class Handler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        with suppress(ConnectionError):
            while self.request.recv(512):
                self.request.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 16384


Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
