"""A Redis client that keeps the RESP2 or RESP3 type of every reply."""

import socket
import ssl
from collections.abc import Sequence
from typing import NamedTuple, Self

# Words and replies are Latin-1 strings: one character is one byte.
Command = Sequence[str]


class Reply(NamedTuple):
    """A type byte with either text or items. A map has keys and values in turn."""

    kind: str
    text: str = ""
    items: tuple["Reply", ...] = ()

    def __str__(self) -> str:
        if self.kind in "*~%>":
            return f"{self.kind}[{', '.join(map(str, self.items))}]"
        return self.kind + (ascii(self.text) if self.kind in "$=" else self.text)


class Connection:
    def __init__(self, port: int, timeout: float = 30, tls: ssl.SSLContext | None = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.input = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.input.close()
        self.socket.close()

    def __call__(self, *command: str) -> Reply:
        self.send(command)
        return self.receive()

    def send(self, *commands: Command) -> None:
        self.socket.sendall("".join(map(_encode, commands)).encode("latin-1"))

    def receive(self) -> Reply:
        line = self.input.readline().decode("latin-1")
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, text = line[0], line[1:-2]
        if kind in "+-:,#(_":
            return Reply(kind, text)
        if kind in "$*" and text == "-1":
            return Reply(kind + text)
        if kind in "$=!" and text.isdecimal():
            return Reply(kind, self.input.read(int(text) + 2)[:-2].decode("latin-1"))
        if kind in "*~%>" and text.isdecimal():
            count = int(text) * (2 if kind == "%" else 1)
            return Reply(kind, items=tuple(self.receive() for _ in range(count)))
        raise ConnectionError(f"the server sent {line[:80]!r}, which is not RESP")


def _encode(command: Command) -> str:
    return f"*{len(command)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in command)
