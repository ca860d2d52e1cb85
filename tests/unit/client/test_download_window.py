"""A journal download keeps as many chunks in flight as the path holds."""

from bft.client._journal.download import Window


def download(window: Window, *, path_s: float, each_s: float) -> int:
    """Answer a hundred chunks on a link that takes `each_s` for one, and return the size of the window."""
    for _ in range(100):
        window.on_answer(max(path_s + each_s, window.chunks * each_s), was_alone=window.chunks == 1)
    return window.chunks


def test_an_old_window_grows_as_large_as_a_new_one_after_the_path_has_become_slower():
    old = Window()
    download(old, path_s=0.001, each_s=0.005)
    assert download(old, path_s=0.25, each_s=0.005) == download(Window(), path_s=0.25, each_s=0.005)


def test_the_window_stays_small_on_a_narrow_link():
    window = Window()
    window.on_answer(0.5, was_alone=True)
    assert download(window, path_s=0.001, each_s=0.5) <= 3
