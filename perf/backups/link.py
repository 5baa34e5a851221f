"""A slow link between two network namespaces: two TUN devices, and a process between them.

It needs no netem, which some kernels lack. Run as a program, this file is that process.
"""

import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

TUNSETIFF = 0x400454CA
IFF_TUN_WITHOUT_HEADER = 0x1001
# Large packets keep the process's share of the processors small.
MTU = 65000
QUEUE_PACKETS = 10_000
READY = b"ready\n"


class Link(NamedTuple):
    """Connects this process's namespace to that of the process `pid`."""

    here: str
    there: str
    pid: int
    # The words that precede each command at the other end, and that of the link.
    confine: Sequence[str]

    def enter(self) -> list[str]:
        """Returns the words that run a command at the other end."""
        return [*self.confine, "nsenter", f"--net=/proc/{self.pid}/ns/net"]


def ip(arguments: str, prefix: list[str] | None = None) -> None:
    subprocess.run([*(prefix or []), "ip", *arguments.split()], check=True)


def open_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_WITHOUT_HEADER))
    return device


@contextmanager
def connected(number: int, round_trip_ms: float, confine: Sequence[str] = ()) -> Iterator[Link]:
    """Creates a namespace behind a link. `number` chooses the names and the addresses."""
    names = [f"here{number}", f"there{number}"]
    with ExitStack() as stack:
        devices = [open_device(name) for name in names]
        for device in devices:
            stack.callback(os.close, device)
        command = [sys.executable, __file__, str(round_trip_ms / 2000), *map(str, devices)]
        process = subprocess.Popen(
            [*confine, "unshare", "--net", *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=devices,
            start_new_session=True,
        )
        stack.enter_context(process)
        if not process.stdout or process.stdout.readline() != READY:
            raise RuntimeError("cannot create the standby's network namespace")
        link = Link(f"10.0.{number}.1", f"10.0.{number}.2", process.pid, confine)
        ip(f"link set {names[1]} netns {link.pid}")
        ip("link set lo up", link.enter())
        for name, address, prefix in zip(names, link[:2], [[], link.enter()], strict=True):
            ip(f"address add {address}/24 dev {name}", prefix)
            ip(f"link set {name} mtu {MTU} txqueuelen {QUEUE_PACKETS} up", prefix)
        yield link


def forward(delay_s: float, one: int, other: int) -> None:
    """Passes each packet to the opposite device after the delay, until standard input ends."""
    opposite = {one: other, other: one}
    waiting: deque[tuple[float, int, bytes]] = deque()
    while True:
        timeout = max(0, waiting[0][0] - time.monotonic()) if waiting else None
        for source in select.select([sys.stdin.fileno(), one, other], [], [], timeout)[0]:
            if source not in opposite:
                return
            with suppress(BlockingIOError):
                while True:
                    packet = os.read(source, MTU)
                    waiting.append((time.monotonic() + delay_s, opposite[source], packet))
        while waiting and waiting[0][0] <= time.monotonic():
            _, destination, packet = waiting.popleft()
            # A device that is not up yet loses the packet, as a cable would.
            with suppress(OSError):
                os.write(destination, packet)


if __name__ == "__main__":
    os.write(sys.stdout.fileno(), READY)
    forward(float(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
