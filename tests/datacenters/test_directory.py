"""The order of datacenters, from the reports of several gateways."""

from discoagent.datacenters.directory import Directory
from discoagent.datacenters.messages import Remote


def order(directory, **round_trips):
    remotes = tuple(Remote(name, it, 0, 2, 2) for name, it in round_trips.items())
    directory.report("g1", remotes, directory.date if directory.date > 0 else 1, 4)
    return [it.name for it in directory.listed()]


def test_the_nearest_comes_first_and_jitter_changes_nothing():
    directory = Directory()

    assert order(directory, far=0.052, near=0.050, mute=None) == ["near", "far", "mute"]
    assert order(directory, far=0.049, near=0.053, mute=None) == ["near", "far", "mute"]
    assert order(directory, far=0.049, near=0.080, mute=0.01) == ["mute", "far", "near"]


def test_the_best_report_counts_and_an_error_of_any_is_shown_until_it_is_old():
    directory = Directory()
    directory.report("g1", (Remote("west", None, None, 0, 2, "wrong key"),), 10, 4)
    directory.report("g2", (Remote("west", 0.05, 1, 2, 2),), 11, 4)
    assert directory.listed() == [("west", 0.05, 10, 2, 2, "gateway g1: wrong key")]

    directory.report("g2", (Remote("west", 0.05, 1, 2, 2),), 15, 4)

    assert directory.listed() == [("west", 0.05, 14, 2, 2, "")]
