"""A bank: accounts, and transfers that never change the total.

Operations are lines of text, as `bft call` sends: `open NAME`, `deposit NAME AMOUNT`, `transfer FROM TO AMOUNT`,
`balance NAME`, `total`.  Only the client named central-bank creates money.  An account belongs to the client that
opened the account.
"""

from bft.service import Context, OperationRefused, ReadWriteStore, StateMachine

CENTRAL_BANK = "central-bank"  # the name in the client's certificate
_OWNER, _BALANCE = b"owner/", b"balance/"


class Bank(StateMachine):
    """Raises to refuse an operation; every replica then rolls back the operation's writes."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        match operation.split():
            case [b"open", name]:
                if ctx.store.get(_OWNER + name) is not None:
                    raise OperationRefused("exists", "somebody has this account already")
                ctx.store.put(_OWNER + name, ctx.client)
                return b"%d" % _add(ctx.store, name, 0)
            case [b"deposit", name, amount]:
                if ctx.client_name != CENTRAL_BANK:
                    raise OperationRefused("not_yours", "only the central bank creates money")
                return b"%d" % _add(ctx.store, name, _amount(amount))
            case [b"transfer", giver, taker, amount]:
                if ctx.store.get(_OWNER + giver) != ctx.client:
                    raise OperationRefused("not_yours", "this account belongs to somebody else")
                _add(ctx.store, taker, _amount(amount))
                return b"%d" % _add(ctx.store, giver, -_amount(amount))
            case [b"balance", name]:
                return b"%d" % _add(ctx.store, name, 0)
            case [b"total"]:
                return b"%d" % sum(int(balance) for _, balance in ctx.store.range(_BALANCE, _BALANCE[:-1] + b"0"))
            case _:
                raise OperationRefused("bad_operation", "open, deposit, transfer, balance or total")


def _add(store: ReadWriteStore, name: bytes, amount: int) -> int:
    if store.get(_OWNER + name) is None:
        raise OperationRefused("no_account", "there is no such account")
    balance = int(store.get(_BALANCE + name) or b"0") + amount
    if balance < 0:
        raise OperationRefused("no_cover", "the account does not hold as much")
    store.put(_BALANCE + name, b"%d" % balance)
    return balance


def _amount(text: bytes) -> int:
    if not text.isdigit() or len(text) > 18 or not int(text):
        raise OperationRefused("bad_amount", "an amount is a positive whole number")
    return int(text)
