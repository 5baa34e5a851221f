"""A client that writes throughout the test, and fails it if a write is lost or applied twice."""

import random
import socket
import ssl
import threading
import time

from kubelet import Kubelet, Pod

# Enough for each partition to have some.
COUNTERS = 40


class Client:
    """Increments the counters in turn at any ready pod, as the service would route it."""

    def __init__(self, kubelet: Kubelet, password: str, tls: ssl.SSLContext | None) -> None:
        self.kubelet, self.password, self.tls = kubelet, password, tls
        self.acknowledged = self.failures = 0
        self.pause_seconds_max = 0.0
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        last = time.monotonic()
        values, in_doubt = [0] * COUNTERS, [0] * COUNTERS
        while not self.kubelet.is_stopped:
            time.sleep(0.05)
            pods = [pod for pod in self.kubelet.pods().values() if pod.is_ready]
            pods = [pod for pod in pods if not pod.is_deleted]
            if not pods:
                continue
            counter = self.acknowledged % COUNTERS
            value = self.increment(random.choice(pods), counter)
            if value is None:
                self.failures += 1
                in_doubt[counter] += 1
                continue
            unacknowledged = value - values[counter] - 1
            assert unacknowledged >= 0, "an acknowledged write is lost"
            assert unacknowledged <= in_doubt[counter], "a write was applied twice"
            in_doubt[counter] -= unacknowledged
            values[counter] = value
            self.pause_seconds_max = max(self.pause_seconds_max, time.monotonic() - last)
            self.acknowledged, last = self.acknowledged + 1, time.monotonic()

    def connect(self, pod: Pod) -> socket.socket:
        connection = socket.create_connection((pod.ip, 7379), timeout=10)
        if self.tls:
            return self.tls.wrap_socket(connection, server_hostname=pod.host_name)
        return connection

    def increment(self, pod: Pod, counter: int) -> int | None:
        try:
            with self.connect(pod) as connection:
                connection.sendall(f"AUTH {self.password}\r\nINCR counter{counter}\r\n".encode())
                with connection.makefile() as replies:
                    _, reply = replies.readline(), replies.readline()
        except OSError:
            return None
        if reply.startswith("-"):
            print(f"{pod.name} replies {reply.strip()}")
        return int(reply[1:]) if reply.startswith(":") else None
