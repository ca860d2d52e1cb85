"""The file of a CA's or an administrator's key: plain, encrypted with a passphrase, or naming a key in a token.

    plain       PRIVATE KEY                           PKCS#8 in PEM
    passphrase  PUBLIC KEY, ENCRYPTED PRIVATE KEY     PKCS#8 with scrypt and AES-256-CBC.  RFC 8018 §6.2, RFC 7914 §7
    token       PUBLIC KEY, a line with a URI         RFC 7512

So the public key never needs a secret, and `openssl pkey` reads the first two forms.  Every form has mode 0600: the URI
is no secret, but the URI names a module that the process loads.
"""

import base64
import errno
import os
import secrets
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Final, NoReturn, Protocol, Self

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt
from cryptography.hazmat.primitives.padding import PKCS7
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from bft_crypto.asn1 import element, integer, sequence
from bft_crypto.files import UnsafeFile, read_secret, replace, write_new
from bft_crypto.keys import InvalidKey, PrivateKey, PublicKey
from bft_crypto.passphrases import NEW_PASSPHRASE, PASSPHRASE, choose_passphrase, with_passphrase
from bft_crypto.pkcs11_keys import SCHEME, TokenKey, Uri, no_keys_left_on_failure

_BEGIN_ENCRYPTED: Final = b"-----BEGIN ENCRYPTED PRIVATE KEY-----"
_END_ENCRYPTED: Final = b"-----END ENCRYPTED PRIVATE KEY-----"
_END_PUBLIC: Final = b"-----END PUBLIC KEY-----"
# Object identifiers.
_PBES2: Final = bytes.fromhex("06092a864886f70d01050d")
_SCRYPT: Final = bytes.fromhex("06092b06010401da47040b")
_AES_256_CBC: Final = bytes.fromhex("060960864801650304012a")
# N, r and p, as OWASP recommends for 16 MiB.  OpenSSL refuses to read a key that needs 32 MiB.
_SCRYPT_COST: Final = (2**14, 8, 5)


class SigningKey(Protocol):
    """A key that signs, wherever the secret is.  `PrivateKey` is one."""

    @property
    def public(self) -> PublicKey:
        """The public key, which needs no passphrase and no token."""

    def sign(self, data: bytes) -> bytes:
        """A signature of exactly `data` that is valid under `public`.  May ask on the terminal.  Raises InvalidKey."""


@dataclass(frozen=True, slots=True)
class Protection:
    """What guards a key besides the mode of the key's file.  Raises InvalidKey."""

    passphrase: bool = False
    token: str | None = None  # a PKCS#11 URI with token= and module-path=, without a PIN

    def __post_init__(self) -> None:
        if self.token is None:
            return
        if self.passphrase:
            raise InvalidKey("a key has a passphrase or stays in a token, not both")
        Uri.parse(self.token)


def create_key(path: Path, protection: Protection = Protection()) -> SigningKey:
    """Make a key and the key's file, durable on return.  Raises InvalidKey, FileExistsError or OSError."""
    if os.path.lexists(path):  # before anybody types a secret, and before a token gets a key that no file names
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
    if protection.token is not None:
        with no_keys_left_on_failure():
            held = TokenKey.generate(Uri.parse(protection.token), f"bft {path.name}")
            write_new(path, _public_pem(held.public) + f"{held.uri}\n".encode(), mode=0o600)
        return held
    key = PrivateKey.generate()
    text = _encrypt(key, choose_passphrase(path, PASSPHRASE)) if protection.passphrase else key.to_pem()
    write_new(path, text, mode=0o600)
    return key


def open_key(path: Path) -> SigningKey:
    """The key of a file.  The first `sign` asks for the passphrase or PIN.  Raises InvalidKey or OSError."""
    return _read(path)


def protection_of(path: Path) -> Protection:
    """The protection with which `create_key` makes a key like the one at `path`.  Raises InvalidKey or OSError."""
    key = _read(path)
    if isinstance(key, TokenKey):
        return Protection(token=str(key.uri.token))
    return Protection(passphrase=isinstance(key, _EncryptedKey))


def protect_key(path: Path, *, passphrase: bool) -> None:
    """Set, change or remove the passphrase of a key, atomically.  Raises InvalidKey or OSError."""
    key = _read(path)
    if isinstance(key, TokenKey):
        raise InvalidKey(f"the key of {path} is in a token and has no passphrase: change the PIN with the token's tool")
    plain, variable = (key.decrypted, NEW_PASSPHRASE) if isinstance(key, _EncryptedKey) else (key, PASSPHRASE)
    text = _encrypt(plain, choose_passphrase(path, variable)) if passphrase else plain.to_pem()
    replace(path.resolve(), text, mode=0o600)  # replacing a symbolic link would leave the old file as it is


def library_key(key: SigningKey) -> Ed25519PrivateKey:
    """`key` as the builders of certificates and revocation lists in `cryptography` take a key."""
    return _LibraryKey(key)


# --- the forms of the file


class _EncryptedKey:
    """A key that is decrypted when the key first signs."""

    def __init__(self, path: Path, public: PublicKey, pem: bytes) -> None:
        self.public = public
        self._path = path
        self._pem = pem

    def sign(self, data: bytes) -> bytes:
        return self.decrypted.sign(data)

    @cached_property
    def decrypted(self) -> PrivateKey:
        key = with_passphrase(self._path, self._decrypt)
        if key.public != self.public:
            raise InvalidKey(f"the public key in {self._path} does not belong to the private key: restore the file")
        return key

    def _decrypt(self, passphrase: bytes) -> PrivateKey | None:
        try:
            key = load_pem_private_key(self._pem, passphrase)
        except (ValueError, UnsupportedAlgorithm):
            return None
        if not isinstance(key, Ed25519PrivateKey):
            raise InvalidKey(f"private key {self._path}: not an Ed25519 private key")
        return PrivateKey(key.private_bytes_raw())


def _read(path: Path) -> PrivateKey | _EncryptedKey | TokenKey:
    try:
        text = read_secret(path)
    except UnsafeFile as error:
        raise InvalidKey(f"private key {error}") from error
    public, end, rest = text.partition(_END_PUBLIC)
    rest = rest.strip()
    try:
        if rest.startswith(_BEGIN_ENCRYPTED):
            return _EncryptedKey(path, PublicKey.from_pem(public + end), rest)
        if rest.startswith(SCHEME.encode()):
            uri = Uri.parse(rest.decode(errors="replace"))
            if not uri.key_id:
                raise InvalidKey("the URI lacks the id of the key")
            return TokenKey(uri, PublicKey.from_pem(public + end))
        if _BEGIN_ENCRYPTED in text:
            raise InvalidKey("put the public key, as `openssl pkey -pubout` prints it, before the encrypted key")
        return PrivateKey.from_pem(text)
    except InvalidKey as error:
        raise InvalidKey(f"private key {path}: {error}") from error


def _public_pem(public: PublicKey) -> bytes:
    return Ed25519PublicKey.from_public_bytes(public.raw).public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


def _encrypt(key: PrivateKey, passphrase: bytes) -> bytes:
    """The file of `key` under `passphrase`, in the format of `openssl pkcs8 -topk8 -scrypt`.

    `cryptography` reads this format, but writes PKCS#8 only with 2,048 rounds of PBKDF2, which hardly slow a guesser.
    """
    salt = secrets.token_bytes(16)
    iv = secrets.token_bytes(16)
    plain = load_pem_private_key(key.to_pem(), None).private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    padder = PKCS7(128).padder()
    encryptor = Cipher(algorithms.AES(Scrypt(salt, 32, *_SCRYPT_COST).derive(passphrase)), modes.CBC(iv)).encryptor()
    encrypted = encryptor.update(padder.update(plain) + padder.finalize()) + encryptor.finalize()
    derivation = sequence(_SCRYPT, sequence(element(0x04, salt), *map(integer, _SCRYPT_COST)))
    scheme = sequence(_PBES2, sequence(derivation, sequence(_AES_256_CBC, element(0x04, iv))))
    body = base64.b64encode(sequence(scheme, element(0x04, encrypted)))
    lines = [body[start : start + 64] for start in range(0, len(body), 64)]
    return _public_pem(key.public) + b"\n".join([_BEGIN_ENCRYPTED, *lines, _END_ENCRYPTED, b""])


# --- for `cryptography`


class _LibraryKey(Ed25519PrivateKey):
    """Signs with a `SigningKey`, and gives no secret away."""

    def __init__(self, key: SigningKey) -> None:
        self._key = key

    def public_key(self) -> Ed25519PublicKey:
        return Ed25519PublicKey.from_public_bytes(self._key.public.raw)

    def sign(self, data: Any) -> bytes:
        return self._key.sign(bytes(data))

    def private_bytes(self, *_: Any, **__: Any) -> NoReturn:
        self.private_bytes_raw()

    def private_bytes_raw(self) -> NoReturn:
        raise TypeError("this key only signs")

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[Any, Any]) -> Self:
        return self
