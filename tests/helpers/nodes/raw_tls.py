"""A TLS connection on which the attacker controls the record sizes and the reading."""

import asyncio
import socket
import ssl
from contextlib import suppress
from typing import Self

from bft.common.codec import FIRST_WIRE_VERSION, Hello, MessageType, encode_frame
from bft.common.codec.frames import FRAME_HEAD
from bft.common.config import Address, ClusterConfig
from bft_crypto.certificates import Subject


class RawTls:
    """Reads nothing after the handshake.  Every method that waits may raise OSError."""

    def __init__(self, sock: socket.socket, context: ssl.SSLContext) -> None:
        self._socket = sock
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing)

    @classmethod
    async def dial(cls, address: Address, context: ssl.SSLContext, cluster: ClusterConfig, own: Subject) -> Self:
        """Connect, and send the HELLO."""
        self = cls(await connect(address), context)
        try:
            while not self._shake_hands():
                await self.write(self._outgoing.read())
                self._incoming.write(await asyncio.get_running_loop().sock_recv(self._socket, 1 << 16) or _hung_up())
            await self.write(self.encrypt(encode_frame(Hello(cluster.cluster, cluster.epoch, own.role, own.name))))
        except BaseException:
            self.close()
            raise
        return self

    def _shake_hands(self) -> bool:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def encrypt(self, data: bytes) -> bytes:
        self._tls.write(data)
        return self._outgoing.read()

    def unfinished_frame(self, size: int, kind: MessageType = MessageType.REQUEST) -> bytes:
        """The head of a frame."""
        return self.encrypt(FRAME_HEAD.pack(size, FIRST_WIRE_VERSION, kind))

    def records(self, count: int) -> bytes:
        """Return the given number of one-byte records."""
        for _ in range(count):
            self._tls.write(b"\0")
        return self._outgoing.read()

    def close_notify(self) -> bytes:
        """The record that ends the TLS stream."""
        with suppress(ssl.SSLError):
            self._tls.unwrap()
        return self._outgoing.read()

    async def write(self, encrypted: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self._socket, encrypted)

    def close(self) -> None:
        self._socket.close()


async def connect(address: Address, source: str = "127.0.0.1") -> socket.socket:
    """A socket with a small window, so that the attacker's kernel holds little."""
    sock = socket.socket()
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 64 << 10)
        sock.bind((source, 0))
        await asyncio.get_running_loop().sock_connect(sock, (address.host, address.port))
    except BaseException:
        sock.close()
        raise
    return sock


def _hung_up() -> bytes:
    raise ConnectionResetError
