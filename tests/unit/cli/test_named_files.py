"""The files and directories that a user names: how they were saved is irrelevant, and a wrong one costs little."""

import io
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from bft.client.identity import load_identity
from bft.common.config import load_cluster
from bft.common.config.cards import Card
from bft.common.config.replica import load_replica
from bft.common.config.table import parse_toml
from bft.errors import ConfigurationError, EnvironmentFailure, ExitCode
from bft.ops.founding.provisioning import create_atomically
from bft_crypto.files import FILE_BYTES_MAX

SAVED: dict[str, Callable[[bytes], bytes]] = {
    "Windows": lambda content: b"\xef\xbb\xbf" + content.replace(b"\n", b"\r\n"),
    "blank last lines": lambda content: content + b" \t\n\n",
    "no last line end": bytes.rstrip,
}


def save(path: Path, way: Callable[[bytes], bytes]) -> None:
    path.write_bytes(way(path.read_bytes()))


@pytest.mark.parametrize("way", SAVED)
def test_a_directory_means_the_same_however_its_files_were_saved(cluster, way):
    def meaning() -> tuple[object, ...]:
        config = load_cluster(cluster)
        replica = load_replica(cluster / "replica-0", {})
        client = load_identity(cluster / "clients/default")
        return config.fingerprint, config.edited_addresses, replica, replica.read_public_key(), client.key.public

    before = meaning()
    for path in cluster.rglob("*"):
        if path.suffix in (".toml", ".crt", ".key"):
            save(path, SAVED[way])
    assert meaning() == before


def test_a_member_joins_with_the_original_of_a_mailed_file_but_not_with_an_edited_one(bft, cards):
    bft("cluster", "found", "north", *cards)
    bft("member", "init", "centre", "--base-port", "7104")
    original = Path("north/cluster.toml").read_bytes()
    Path("mailed.toml").write_bytes(original.replace(b"threshold = 3", b"threshold = 2"))
    assert "was edited" in bft("member", "join", "centre", "mailed.toml").err
    assert not Path("centre/cluster.toml").exists()
    Path("mailed.toml").write_bytes(SAVED["Windows"](original))
    assert bft("member", "join", "centre", "mailed.toml").code == ExitCode.OK
    assert [path.read_bytes() for path in Path("centre").rglob("cluster.toml")] == [original] * 2


def test_a_mailed_card_keeps_its_fingerprint(cards):
    path = Path(cards[0])
    before = Card.load(path).fingerprint
    save(path, SAVED["Windows"])
    assert Card.load(path).fingerprint == before


@pytest.mark.parametrize("name", ["cluster.toml", "clients/default/client.crt", "clients/default/client.key"])
def test_another_encoding_is_refused_by_name(bft, cluster, name):
    save(cluster / name, lambda content: content.decode().encode("utf-16"))
    done = bft("kv", "get", "key", "--cluster", cluster)
    assert done.code == ExitCode.CONFIGURATION
    assert re.search(f"{name} is not UTF-8 text.*UTF-16", done.err)


@pytest.mark.parametrize(
    "command",
    [
        "member card LARGE",
        "kv get key --cluster LARGE",
        "ca issue DIR alice --public-key LARGE",
        "call --file LARGE --cluster DIR",
        "call --file - --cluster DIR",
        "kv put key - --cluster DIR",
        "sim --replay LARGE",
    ],
)
def test_a_large_file_is_refused_without_being_read_to_its_end(bft, cluster, tmp_path, monkeypatch, command):
    large = tmp_path / "large"
    with large.open("w+b") as file:
        file.truncate(4 * FILE_BYTES_MAX)
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(file))
        done = bft(*[{"LARGE": large, "DIR": cluster}.get(word, word) for word in command.split()])
        assert file.tell() <= FILE_BYTES_MAX + 1
    assert done.code == ExitCode.CONFIGURATION
    assert "is larger than" in done.err


@pytest.mark.parametrize("form", ["{} = 1", "[{}]", "[[ {} ]]", "x = {{ {}=1 }}"])
@pytest.mark.parametrize("part", [".a", " .\t'a.#'", '."\\"="', '.""'])
def test_a_deeply_nested_key_is_refused_before_it_is_parsed(form, part):
    assert parse_toml(form.format("a" + part * 7), Path("north.card"))
    with pytest.raises(ConfigurationError, match="more than 8 parts"):
        parse_toml(form.format("a" + part * 8), Path("north.card"))


@pytest.mark.parametrize("value", ["9" * 5000, "[" * 5000], ids=["digits", "arrays"])
def test_a_value_that_python_cannot_parse_is_invalid_toml(value):
    with pytest.raises(ConfigurationError, match="not valid TOML"):
        parse_toml(f"made = {value}", Path("north.card"))


# --- directories


@pytest.mark.parametrize("name", [".", "../link"])
@pytest.mark.parametrize(
    ("command", "made"),
    [
        ("cluster init OUT", "cluster.toml"),
        ("member init OUT --name north", "north.card"),
        ("ca issue DIR alice --out OUT", "client.crt"),
    ],
)
def test_an_empty_directory_is_filled_and_not_replaced(bft, cluster, tmp_path, monkeypatch, *, name, command, made):
    (tmp_path / "volume/lost+found").mkdir(parents=True)
    (tmp_path / "link").symlink_to("volume")
    monkeypatch.chdir(tmp_path / "volume")
    assert bft(*[{"OUT": name, "DIR": cluster}.get(word, word) for word in command.split()]).code == ExitCode.OK
    assert Path(made).is_file()
    assert not list(Path().glob(".bft-scratch-*"))
    assert (tmp_path / "link").is_symlink()


def test_a_filled_directory_is_as_private_as_a_new_one(tmp_path):
    tmp_path.chmod(0o777)
    create_atomically(tmp_path, lambda made: (made / "key").touch())
    assert tmp_path.stat().st_mode & 0o777 == 0o700


def test_a_directory_stays_empty_if_filling_it_fails(tmp_path, monkeypatch):
    def fail(_directory: Path) -> None:
        raise OSError("the disk has failed")

    monkeypatch.setattr("bft.ops.founding.provisioning.sync_directory", fail)
    with pytest.raises(OSError, match="the disk has failed"):
        create_atomically(tmp_path, lambda made: (made / "key").touch())
    assert list(tmp_path.iterdir()) == []


def test_only_one_of_two_commands_fills_a_directory(tmp_path):
    def overtaken(made: Path) -> None:
        (made / "key").write_text("slow")
        create_atomically(tmp_path, lambda other: (other / "key").write_text("fast"))

    with pytest.raises(EnvironmentFailure, match="will not be overwritten"):
        create_atomically(tmp_path, overtaken)
    assert (tmp_path / "key").read_text() == "fast"
