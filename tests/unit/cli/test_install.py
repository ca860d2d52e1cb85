"""`bft cluster install` as far as it needs no host, and `bft cluster files`."""

from bft.errors import ExitCode
from tests.helpers.repository import ROOT

DEPLOY = ROOT / "deploy"


def test_data_is_deleted_only_for_a_directory_that_the_command_line_names(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", str(cluster))
    result = bft("cluster", "install", "--uninstall", "--delete-data")
    assert (result.code, "ignores BFT_CLUSTER" in result.err) == (ExitCode.USAGE, True)


def test_two_old_directories_are_refused(bft, cluster):
    result = bft("cluster", "install", cluster, "--new", "--instead-of", "a", "--instead-of", "b")
    assert (result.code, "pass it once" in result.err) == (ExitCode.USAGE, True)


def test_the_files_have_their_paths_of_the_checkout_and_an_edited_one_is_replaced_only_on_request(bft, tmp_path):
    assert bft("cluster", "files", "--out", tmp_path).code == ExitCode.OK
    for name in ("bft-replica@.service", "systemd/bft-copy@.service.d/bft-client.conf", "monitoring/alerts.yml"):
        assert (tmp_path / name).read_bytes() == (DEPLOY / name).read_bytes()
    assert bft("cluster", "files", "--out", tmp_path).code == ExitCode.OK

    alerts = tmp_path / "monitoring/alerts.yml"
    alerts.write_text("edited")
    assert bft("cluster", "files", "--out", tmp_path).code == ExitCode.ENVIRONMENT
    assert alerts.read_text() == "edited"
    assert bft("cluster", "files", "--out", tmp_path, "--overwrite").code == ExitCode.OK
    assert alerts.read_text() != "edited"
