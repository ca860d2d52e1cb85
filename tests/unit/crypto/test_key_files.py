"""Keys at rest: plain files, passphrases, and tokens."""

import os
import subprocess
import sys
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from bft.errors import ConfigurationError
from bft.ops.founding.provisioning import MemberPlan, create_member
from bft_crypto import key_files, passphrases
from bft_crypto.key_files import Protection, create_key, library_key, open_key, protect_key, protection_of
from bft_crypto.keys import InvalidKey, PrivateKey, PublicKey
from bft_crypto.pkcs11_keys import Uri
from bft_crypto.verifier import verify
from tests.helpers.programs import need

MODULE = os.path.realpath("/usr/lib/softhsm/libsofthsm2.so")
PASSPHRASE = Protection(passphrase=True)
REAL_COST = key_files._SCRYPT_COST
END_PUBLIC = "-----END PUBLIC KEY-----"


@pytest.fixture(autouse=True)
def script(monkeypatch):
    """A new process without a terminal and without secrets, in which scrypt is cheap."""
    monkeypatch.setattr(key_files, "_SCRYPT_COST", (16, 8, 1))
    monkeypatch.setattr(os, "isatty", lambda _: False)
    for variable in passphrases.SECRET_VARIABLES:
        monkeypatch.delenv(variable, raising=False)
    forget()
    yield
    forget()


@pytest.fixture
def typed(monkeypatch):
    """A fake terminal; each prompt consumes the first line of the list."""
    lines: list[str] = []
    monkeypatch.setattr(os, "isatty", lambda _: True)
    monkeypatch.setattr(passphrases, "getpass", lambda _: lines.pop(0))
    return lines


@pytest.fixture
def path(tmp_path):
    return tmp_path / "ca.key"


@pytest.fixture(scope="module")
def softhsm(tmp_path_factory):
    """SoftHSM with the tokens `north` and `south key`, whose PINs are 1234 and 5678."""
    need("softhsm2-util", MODULE)
    import pkcs11

    directory = tmp_path_factory.mktemp("tokens")
    (directory / "conf").write_text(f"directories.tokendir = {directory}\nlog.level = ERROR\n")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SOFTHSM2_CONF", str(directory / "conf"))
        for label, pin in (("north", "1234"), ("south key", "5678")):
            command = ["softhsm2-util", "--init-token", "--free", "--label", label, "--pin", pin, "--so-pin", "0000"]
            subprocess.run(command, check=True, capture_output=True)
        yield pkcs11.lib(MODULE)
        pkcs11.unload(MODULE)


@pytest.fixture
def token(softhsm, monkeypatch):
    monkeypatch.setenv("BFT_PIN", "1234")
    return in_token("token=north")


@pytest.fixture(params=["plain", "passphrase", "token"])
def protection(request, monkeypatch):
    monkeypatch.setenv("BFT_PASSPHRASE", "grüne Wiese")
    if request.param == "token":
        return request.getfixturevalue("token")
    return Protection(passphrase=request.param == "passphrase")


def forget():
    passphrases._passphrases.clear()
    passphrases._pins.clear()


def in_token(selectors):
    return Protection(token=f"pkcs11:{selectors}?module-path={MODULE}")


def signs(path):
    key = open_key(path)
    return verify(key.public.raw, b"data", key.sign(b"data"))


def refusal(call, *arguments, **options):
    with pytest.raises(InvalidKey) as caught:
        call(*arguments, **options)
    assert "\n" not in str(caught.value)
    return str(caught.value)


def take_public_key(path, other):
    path.write_text(other.read_text().partition(END_PUBLIC)[0] + END_PUBLIC + path.read_text().partition(END_PUBLIC)[2])


# --- every kind of protection


def test_a_created_key_can_be_reopened_and_used_to_sign(path, protection):
    assert create_key(path, protection).public == open_key(path).public
    assert signs(path)
    assert protection_of(path) == protection


def test_reading_the_public_key_requires_no_passphrase_or_pin(path, protection, monkeypatch):
    public = create_key(path, protection).public
    for variable in passphrases.SECRET_VARIABLES:
        monkeypatch.delenv(variable, raising=False)
    assert open_key(path).public == public


def test_a_file_that_others_can_read_is_refused(path, protection):
    create_key(path, protection)
    path.chmod(0o640)
    assert "chmod 600" in refusal(open_key, path)


def test_a_key_signs_certificates_and_revocation_lists(path, protection):
    public = Ed25519PublicKey.from_public_bytes(create_key(path, protection).public.raw)
    key = library_key(open_key(path))
    name, now = x509.Name.from_rfc4514_string("CN=north"), datetime.now(UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now).sign(key, None)
    revocations = x509.CertificateRevocationListBuilder(name, now, now).sign(key, None)
    public.verify(certificate.signature, certificate.tbs_certificate_bytes)
    assert certificate.public_key() == public
    assert revocations.is_signature_valid(public)


@pytest.mark.parametrize("wanted", [Protection(), PASSPHRASE, in_token("token=north")])
def test_an_existing_key_file_is_rejected_before_prompting_for_a_secret(path, wanted):
    path.write_text("mine")
    with pytest.raises(FileExistsError):
        create_key(path, wanted)
    assert path.read_text() == "mine"


def test_the_signing_adapter_does_not_expose_the_private_key():
    with pytest.raises(TypeError, match="can only sign"):
        library_key(PrivateKey.generate()).private_bytes_raw()


# --- passphrases


@pytest.mark.needs("openssl")
def test_openssl_can_read_an_encrypted_key_only_with_the_right_passphrase(path, monkeypatch):
    monkeypatch.setattr(key_files, "_SCRYPT_COST", REAL_COST)
    monkeypatch.setenv("BFT_PASSPHRASE", "grüne Wiese")
    public = create_key(path, PASSPHRASE).public
    command = ["openssl", "pkey", "-in", str(path), "-pubout", "-passin"]
    assert PublicKey.from_pem(subprocess.check_output([*command, "env:BFT_PASSPHRASE"])) == public
    assert subprocess.run([*command, "pass:other"], capture_output=True, check=False).returncode
    assert signs(path)


def test_a_wrong_passphrase_error_mentions_the_environment_variable(path, monkeypatch):
    monkeypatch.setenv("BFT_PASSPHRASE", "right")
    create_key(path, PASSPHRASE)
    monkeypatch.setenv("BFT_PASSPHRASE", "wrong")
    assert refusal(signs, path) == f"could not decrypt {path} with the passphrase in BFT_PASSPHRASE"


def test_the_passphrase_must_come_from_the_environment_without_a_terminal(path):
    assert refusal(create_key, path, PASSPHRASE).endswith("set BFT_PASSPHRASE")
    assert not path.exists()


def test_a_typed_passphrase_is_reused_for_a_second_key(tmp_path, typed):
    paths = [tmp_path / "ca.key", tmp_path / "admin.key"]
    typed += ["secret", "secret"]
    for path in paths:
        create_key(path, PASSPHRASE)
    forget()
    typed += ["secret"]
    assert all(map(signs, paths))
    assert not typed


def test_the_user_is_prompted_again_if_the_cached_passphrase_fails(tmp_path, typed):
    for name in ("one", "two"):
        forget()
        typed += [name, name]
        create_key(tmp_path / name, PASSPHRASE)
    typed += ["wrong", "one"]
    assert "could not decrypt" in refusal(signs, tmp_path / "one")
    assert signs(tmp_path / "one")


@pytest.mark.parametrize(("lines", "reason"), [(["one", "two"], "do not match"), ([""], "nothing was entered")])
def test_a_mistyped_or_empty_passphrase_creates_no_key(path, typed, lines, reason):
    typed += lines
    assert reason in refusal(create_key, path, PASSPHRASE)
    assert not path.exists()


def test_an_encrypted_key_with_a_mismatched_public_key_cannot_sign(path, tmp_path, monkeypatch):
    monkeypatch.setenv("BFT_PASSPHRASE", "secret")
    create_key(path, PASSPHRASE)
    create_key(tmp_path / "other", PASSPHRASE)
    take_public_key(path, tmp_path / "other")
    assert "does not match" in refusal(signs, path)


def test_setting_changing_and_removing_a_passphrase_preserves_the_key(path, monkeypatch):
    public = create_key(path).public
    monkeypatch.setenv("BFT_PASSPHRASE", "first")
    protect_key(path, passphrase=True)
    assert refusal(protect_key, path, passphrase=True).endswith("set BFT_NEW_PASSPHRASE")
    monkeypatch.setenv("BFT_NEW_PASSPHRASE", "second")
    protect_key(path, passphrase=True)
    assert "could not decrypt" in refusal(protect_key, path, passphrase=False)
    monkeypatch.setenv("BFT_PASSPHRASE", "second")
    protect_key(path, passphrase=False)
    assert PrivateKey.load(path).public == public


def test_changing_the_passphrase_of_two_keys_needs_only_three_prompts(tmp_path, typed):
    paths = [tmp_path / "ca.key", tmp_path / "admin.key"]
    typed += ["old", "old"]
    for path in paths:
        create_key(path, PASSPHRASE)
    forget()
    typed += ["old", "new", "new"]
    for path in paths:
        protect_key(path, passphrase=True)
    forget()
    typed += ["new"]
    assert all(map(signs, paths))


def test_setting_a_passphrase_through_a_symlink_encrypts_the_target_file(path, tmp_path, monkeypatch):
    monkeypatch.setenv("BFT_PASSPHRASE", "secret")
    create_key(path)
    (tmp_path / "link").symlink_to(path)
    protect_key(tmp_path / "link", passphrase=True)
    assert protection_of(path) == PASSPHRASE


# --- tokens


@pytest.mark.parametrize(
    ("uri", "reason"),
    [
        ("north", "a URI such as"),
        ("pkcs11:token=north", "absolute path"),
        ("pkcs11:token=north?module-path=module.so", "absolute path"),
        ("pkcs11:?module-path=/module.so", "which token"),
        ("pkcs11:token=north;token=south?module-path=/module.so", "each at most once"),
        ("pkcs11:token=north;pin=1234?module-path=/module.so", "only contain token, serial"),
        ("pkcs11:token=north?module-path=/module.so&pin-value=1234", "remove pin-value"),
    ],
)
def test_an_invalid_token_uri_is_rejected_without_echoing_its_pin(uri, reason):
    line = refusal(Protection, token=uri)
    assert reason in line
    assert "1234" not in line


def test_reserved_characters_round_trip_through_a_token_uri():
    uri = Uri("/my modules/a&b.so", (("token", "a;b?c=d/é"),), b"\x00;\xff")
    assert Uri.parse(str(uri)) == uri


def test_a_key_cannot_have_a_passphrase_and_be_in_a_token(path, token):
    assert "not both" in refusal(Protection, passphrase=True, token=token.token)
    create_key(path, token)
    assert "is stored in a token" in refusal(protect_key, path, passphrase=True)


def test_a_key_in_a_token_is_private_and_cannot_be_extracted(path, token, softhsm):
    from pkcs11 import Attribute, ObjectClass

    create_key(path, token)
    assert "PRIVATE" not in path.read_text()
    key_id = Uri.parse(path.read_text().splitlines()[-1]).key_id
    with softhsm.get_token(token_label="north").open(user_pin="1234") as session:
        key = session.get_key(ObjectClass.PRIVATE_KEY, id=key_id)
        assert key[Attribute.NEVER_EXTRACTABLE]
        assert key[Attribute.ALWAYS_SENSITIVE]
        assert key[Attribute.PRIVATE]


def ids_in(softhsm):
    from pkcs11 import Attribute

    with softhsm.get_token(token_label="north").open(user_pin="1234") as session:
        return sorted([each[Attribute.ID] for each in session.get_objects()])


def test_no_key_is_left_in_a_token_that_cannot_sign(tmp_path, token, softhsm, monkeypatch):
    import pkcs11

    before = ids_in(softhsm)
    monkeypatch.setattr(pkcs11, "Mechanism", type("Wrong", (), {"EDDSA": pkcs11.Mechanism.AES_CBC}))
    with pytest.raises(ConfigurationError):
        create_member(tmp_path / "north", MemberPlan(name="north", protection=token))
    assert ids_in(softhsm) == before


@pytest.mark.parametrize("is_kept", [False, True])
def test_interrupted_member_creation_removes_only_its_new_keys_from_the_token(
    tmp_path, token, softhsm, monkeypatch, is_kept
):
    create_member(tmp_path / "old", MemberPlan(name="north", protection=token))
    before = ids_in(softhsm)
    monkeypatch.setattr("bft.ops.founding.provisioning.sync_tree", Mock(side_effect=KeyboardInterrupt))
    plan = MemberPlan(name="north", keep=tmp_path / "old") if is_kept else MemberPlan(name="north", protection=token)
    with pytest.raises(KeyboardInterrupt):
        create_member(tmp_path / "new", plan)
    assert ids_in(softhsm) == before
    assert signs(tmp_path / "old" / "administrator.key")


def test_a_key_signs_again_after_a_wrong_pin(path, token, monkeypatch):
    key = create_key(path, token)
    monkeypatch.setenv("BFT_PIN", "4321")
    assert refusal(key.sign, b"data").endswith("the PIN is wrong")
    monkeypatch.setenv("BFT_PIN", "1234")
    assert verify(key.public.raw, b"data", key.sign(b"data"))


def test_a_key_signs_again_after_the_token_refused_a_signature(path, token, monkeypatch):
    import pkcs11

    key = create_key(path, token)
    with monkeypatch.context() as patch:
        patch.setattr(pkcs11, "Mechanism", type("Wrong", (), {"EDDSA": pkcs11.Mechanism.AES_CBC}))
        refusal(key.sign, b"data")
    assert verify(key.public.raw, b"data", key.sign(b"data"))


def test_a_token_key_still_signs_after_a_call_with_invalid_arguments(path, token):
    key = create_key(path, token)
    with pytest.raises(TypeError):
        key.sign(bytearray(b"data"))  # type: ignore[arg-type]
    assert verify(key.public.raw, b"data", library_key(key).sign(bytearray(b"data")))


def test_a_correct_pin_is_cached_per_token_and_a_wrong_one_discarded(tmp_path, softhsm, typed):
    typed += ["4321", "1234", "5678"]
    refusal(create_key, tmp_path / "north", in_token("token=north"))
    create_key(tmp_path / "north", in_token("token=north"))
    create_key(tmp_path / "south", in_token("token=south%20key;model=SoftHSM%20v2"))
    assert signs(tmp_path / "north")
    assert signs(tmp_path / "south")
    assert not typed


def test_a_signature_that_does_not_verify_is_not_returned(path, tmp_path, token):
    create_key(path, token)
    create_key(tmp_path / "other", token)
    take_public_key(path, tmp_path / "other")
    assert "signature does not verify" in refusal(open_key(path).sign, b"data")


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("token=north", "token=west", "no such token"),
        ("token=north", "model=SoftHSM%20v2", "2 tokens match"),
        (";id=", ";id=%00", "the key is not in this token"),
        (MODULE, "/nowhere.so", "could not load the PKCS#11 module /nowhere.so: cannot open"),
    ],
)
def test_the_error_identifies_a_missing_module_token_or_key(path, token, old, new, reason):
    create_key(path, token)
    path.write_text(path.read_text().replace(old, new))
    assert reason in refusal(signs, path)


def test_the_missing_pkcs11_dependency_error_says_what_to_install(path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pkcs11", None)
    assert "[pkcs11]" in refusal(create_key, path, in_token("token=north"))
