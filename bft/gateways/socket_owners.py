"""Asks Linux which user owns the other end of a connection on this machine.  See unix(7) and sock_diag(7)."""

import errno
import os
import socket
import sys
from ipaddress import IPv4Address, IPv6Address, ip_address
from struct import Struct
from typing import Final

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1  # without NLM_F_DUMP, the kernel looks up one socket in its hash table
_NLMSG_ERROR: Final = 2
_ALL_STATES: Final = 0xFFFFFFFF
_NO_COOKIE: Final = b"\xff" * 8
# ESTABLISHED, and FIN_WAIT1 and FIN_WAIT2 after a shutdown.  If no connection matches, the kernel returns a socket
# that listens on the same port, which may belong to anybody.
_CONNECTED_STATES: Final = (1, 4, 5)
_REPLY_BYTES_MAX: Final = 8192

_CREDENTIALS: Final = Struct("=iII")  # ucred: pid, uid, gid
_HEADER: Final = Struct("=IHH8x")  # nlmsghdr: length, type, flags
_ERROR: Final = Struct("=i")  # nlmsgerr: the negated errno
_REQUEST: Final = Struct("=BB2xI")  # inet_diag_req_v2: family, protocol, states; the socket's ID follows
_SOCKET_ID: Final = Struct("!HH16s16s4x8s")  # inet_diag_sockid: own and remote port, own and remote address, cookie
_FOUND: Final = Struct("=xB62xII")  # inet_diag_msg: state, uid, inode

type _Place = tuple[str, int]


def peer_uid(sock: socket.socket) -> int | None:
    """Return the user who opened the other end of an accepted connection, or None if the kernel cannot tell.

    For TCP, it cannot tell if that end has been closed, or is in another network namespace.
    """
    if sys.platform != "linux":
        return None
    try:
        if sock.family == socket.AF_UNIX:
            _, uid, _ = _CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
            return int(uid)
        state, uid, inode = _look_up(sock.getpeername()[:2], sock.getsockname()[:2])
        sock.getpeername()  # fails after a reset, when another user's connection may have taken over the ports
    except OSError:
        return None
    is_open = inode != 0  # a closed socket lingers without an inode, and may show uid 0
    return uid if is_open and state in _CONNECTED_STATES else None


def check_support(listening: socket.socket) -> None:
    """Raise OSError if `peer_uid` can never identify the callers of a listening socket."""
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, f"this requires Linux, but the system is {sys.platform}")
    if listening.family != socket.AF_UNIX:
        host, port = listening.getsockname()[:2]
        _look_up((host, port), (host, 0))


def unmapped(host: str) -> IPv4Address | IPv6Address:
    """Parse an IP address, and convert one such as ::ffff:127.0.0.1 to IPv4."""
    address = ip_address(host)
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address


def _look_up(own: _Place, remote: _Place) -> tuple[int, int, int]:
    """Return the state, the uid and the inode of the TCP socket with these two ends.  Raises OSError."""
    if sys.platform != "linux":
        raise NotImplementedError
    own_ip = unmapped(own[0])
    family = socket.AF_INET if isinstance(own_ip, IPv4Address) else socket.AF_INET6
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, _ALL_STATES)
    request += _SOCKET_ID.pack(own[1], remote[1], own_ip.packed, unmapped(remote[0]).packed, _NO_COOKIE)
    header = _HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        kernel.connect((0, 0))  # so that no process can send the reply
        kernel.send(header + request)
        reply = kernel.recv(_REPLY_BYTES_MAX, socket.MSG_DONTWAIT)  # the kernel has replied during `send`
    _, kind, _ = _HEADER.unpack_from(reply)
    if kind == _NLMSG_ERROR:
        number = -_ERROR.unpack_from(reply, _HEADER.size)[0]
        raise OSError(number, os.strerror(number))
    state, uid, inode = _FOUND.unpack_from(reply, _HEADER.size)
    return state, uid, inode
