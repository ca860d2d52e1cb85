"""A ledger of payments between the members of a cluster; docs/coding/ledger.md runs the ledger.

An operation is a line of text, and any client may send any bytes:

    open                          a payer opens the account of the payer's member
    issue MEMBER AMOUNT           an issuer creates money
    pay MEMBER AMOUNT REFERENCE   a payer pays from that account, once for each reference
    balance MEMBER                a query of the member's own payers, or of an auditor

Each change of an account is an event with the topic `MEMBER/`.
"""

import re

from bft.service import ApplicationError, Context, ReadContext, StateMachine

OPERATION_BYTES_MAX = 200


class Ledger(StateMachine):
    """All keys of a member begin with `MEMBER/`, so the policy's quotas bound what each member stores."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        match _words(operation):
            case [b"open"]:
                return _open(ctx)
            case [b"issue", payee, amount]:
                ctx.require("issuer")
                return _book(ctx, payee, _amount(amount), b"issued")
            case [b"pay", payee, amount, reference]:
                return _pay(ctx, payee, _amount(amount), reference)
            case _:  # a query is ordered when the replicas do not agree in time, or for a receipt
                return self.query(ctx, operation)

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        match _words(operation):
            case [b"balance", member]:
                ctx.require("payer" if member == _own_member(ctx) else "auditor")
                return b"%d" % _balance(ctx, member)
            case _:
                raise ApplicationError("bad_operation", "the ledger knows open, issue, pay and balance")

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        # The slash keeps the member `north` from the events of `northeast`.
        role = "payer" if topic_prefix == _own_member(ctx) + b"/" else "auditor"
        return ctx.grants is not None and ctx.grants.holds(role)


def _open(ctx: Context) -> bytes:
    ctx.require("payer")
    key = _own_member(ctx) + b"/balance"
    if ctx.store.get(key) is not None:
        raise ApplicationError("exists", "your member has an account already")
    ctx.store.put(key, b"0")
    return b"opened"


def _pay(ctx: Context, payee: bytes, amount: int, reference: bytes) -> bytes:
    """The result names no balance, because the payer shows the receipt to others."""
    ctx.require("payer")
    payer = _own_member(ctx)
    paid = b"%s/paid/%s" % (payer, reference)
    if ctx.store.get(paid) is not None:  # so a payer may safely try again after a timeout
        raise ApplicationError("paid_already", "your member has made a payment with this reference")
    ctx.store.put(paid, b"")
    _book(ctx, payer, -amount, b"to %s for %s" % (payee, reference))
    _book(ctx, payee, amount, b"from %s for %s" % (payer, reference))  # a refusal here undoes the lines above
    return b"%s paid %s %d for %s" % (payer, payee, amount, reference)


def _book(ctx: Context, member: bytes, amount: int, reason: bytes) -> bytes:
    balance = _balance(ctx, member) + amount
    if balance < 0:
        raise ApplicationError("no_cover", "the account does not hold as much")
    ctx.store.put(member + b"/balance", b"%d" % balance)
    entry = b"%+d %s" % (amount, reason)
    ctx.emit(member + b"/", entry)
    return entry


def _balance(ctx: ReadContext, member: bytes) -> int:
    balance = ctx.store.get(member + b"/balance")
    if balance is None:
        raise ApplicationError("no_account", f"{member.decode()} has not opened an account")
    return int(balance)


def _own_member(ctx: ReadContext) -> bytes:
    """`north` for the client `north/alice`: only north's CA can certify such a name."""
    return ctx.tenant.removesuffix("/").encode()


def _words(operation: bytes) -> list[bytes]:
    """No word has a slash, so no client can name a key of its choice."""
    if len(operation) > OPERATION_BYTES_MAX or not re.fullmatch(rb"[A-Za-z0-9._ -]*", operation):
        raise ApplicationError(
            "bad_operation", f"this takes up to {OPERATION_BYTES_MAX} of A-Z a-z 0-9 . _ - and space"
        )
    return operation.split()


def _amount(word: bytes) -> int:
    if not re.fullmatch(rb"[1-9][0-9]{0,17}", word):
        raise ApplicationError("bad_amount", "an amount is a positive whole number of at most 18 digits")
    return int(word)
