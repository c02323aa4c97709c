"""A TCP proxy that delays each HTTP request: `delay.py PORT TARGET_PORT MILLISECONDS`."""

import contextlib
import os
import socket
import sys
import threading
import time

HOST = "127.0.0.1"
METHODS = (b"GET /", b"PUT /", b"HEAD /", b"DELETE /")


def _pump(source: socket.socket, sink: socket.socket, seconds: float) -> None:
    """The bytes stay in the kernel, so that the proxy takes little of the machine."""
    reader, writer = os.pipe()
    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with contextlib.suppress(OSError):
        while head := source.recv(8, socket.MSG_PEEK):
            if head.startswith(METHODS):
                time.sleep(seconds)
            left = os.splice(source.fileno(), writer, 1 << 20)
            while left:
                left -= os.splice(reader, sink.fileno(), left)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)
    os.close(reader)
    os.close(writer)


def main() -> None:
    port, target, milliseconds = map(int, sys.argv[1:])
    listener = socket.create_server((HOST, port), backlog=512)
    while True:
        client, server = listener.accept()[0], socket.create_connection((HOST, target))
        for arguments in ((client, server, milliseconds / 1000), (server, client, 0)):
            threading.Thread(target=_pump, args=arguments, daemon=True).start()


if __name__ == "__main__":
    main()
