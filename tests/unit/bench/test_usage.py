"""CPU time is charged to the servers, the load or other processes."""

from dataclasses import replace

from bft_bench.figures.usage import ResourceUse


def usage(busy_s: float, servers_s: list[float | None], load_s: float) -> ResourceUse:
    return ResourceUse(seconds=0.0, busy_s=busy_s, servers_s=servers_s, threads_s={}, load_s=[load_s], resident_mb=[])


def test_cpu_time_of_other_processes_excludes_the_servers_and_the_load_generator():
    assert usage(110, [3, 5], 2).since(usage(100, [1, 2], 1)).others_s == 4


def test_the_cpu_time_of_a_server_that_was_down_or_restarted_is_unknown():
    assert usage(0, [None, 1, 1, 7], 0).since(usage(0, [5, None, 5, 5], 0)).servers_s == [None, None, None, 2]


def test_the_busiest_thread_is_chosen_by_cpu_time_used_between_samples():
    first = replace(usage(0, [], 0), threads_s={1: 50.0, 2: 1.0})
    last = replace(usage(0, [], 0), threads_s={1: 51.0, 2: 4.0, 3: 2.0})
    assert last.since(first).busiest_thread_s == 3
