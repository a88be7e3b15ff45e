"""Passes NFS from port 2050 to the server, and breaks the connection in place of the reply to each Nth rename."""

import contextlib
import itertools
import re
import select
import socket
import struct
import sys
import threading

# Only a rename has two of these names: heads, or a draft and a key.
NAME = re.compile(rb"(?:h\.\d+|\.[0-9a-f]{8})\.[0-9a-f]{16}|\.key")
LENGTH_BITS = 0x7FFFFFFF
renames = itertools.count(1)


def read_message(source):
    """Returns a message of RFC 5531 with its length. The next four bytes are the id of the call."""
    length = source.recv(4, socket.MSG_WAITALL)
    if not length:
        raise ConnectionResetError
    return length + source.recv(int.from_bytes(length) & LENGTH_BITS, socket.MSG_WAITALL)


def relay(client):
    doomed = set()
    with client, contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", 2049)) as server:
        # After a reset, the client connects again at once.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        for end in client, server:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            source = select.select([server, client], [], [])[0][0]
            message = read_message(source)
            call = message[4:8]
            if source is client:
                if len(message) < 1000 and len(NAME.findall(message)) == 2 and next(renames) % int(sys.argv[1]) == 0:
                    doomed.add(call)
                server.sendall(message)
            elif call in doomed:
                print("lost", flush=True)
                return
            else:
                client.sendall(message)


listener = socket.create_server(("", 2050))
print("listening", flush=True)
while True:
    threading.Thread(target=relay, args=[listener.accept()[0]]).start()
