"""The pytest plugin: the fixture `lab`, and the marker `weft`."""

from __future__ import annotations

import os
import re
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import pytest

from .cluster import Cluster
from .lab import Lab
from .protocol import LabError

DEFAULT_FILE = "lab.toml"

LAB_OF_TEST = pytest.StashKey[Lab]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--weft-artifacts",
        metavar="DIR",
        help="where a failed test's logs, status and packets are kept (default: a new directory in $TMPDIR)",
    )
    parser.addoption("--weft-cluster", metavar="HOST", help="use the cluster of this host instead of `lab.toml`")
    parser.addoption(
        "--weft-ssh",
        metavar="COMMAND",
        default="ssh",
        help="how to reach that host, and each other node by its name (default: ssh)",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "weft(file, fresh=False): the lab file, relative to the test. With `fresh`, no other test shares the lab",
    )


@pytest.fixture(scope="session")
def weft_labs() -> Iterator[dict[Path | None, Lab]]:
    """The labs of this process by their files, so that each worker of pytest-xdist has its own."""
    labs: dict[Path | None, Lab] = {}
    yield labs
    for running in labs.values():
        running.close()


@pytest.fixture
def lab(request: pytest.FixtureRequest, weft_labs: dict[Path | None, Lab]) -> Iterator[Lab]:
    """The lab of the test's `weft` marker, or else of --weft-cluster or `weft lab run`, or else `lab.toml`."""
    marker = request.node.get_closest_marker("weft")
    host = request.config.getoption("weft_cluster")
    file = None
    if marker is not None and marker.args:
        file = request.path.parent / marker.args[0]
    elif not host and not os.environ.get("WEFT_LAB"):
        file = request.path.parent / DEFAULT_FILE

    is_fresh = marker is not None and marker.kwargs.get("fresh", False)
    # The lab is shared again only after a successful reset.
    if file in weft_labs and not is_fresh:
        own = weft_labs.pop(file)
    elif host and file is None:
        own = Cluster(host, request.config.getoption("weft_ssh"))
    else:
        own = Lab(file)
    request.node.stash[LAB_OF_TEST] = own
    yield own

    try:
        if not is_fresh:
            own.reset()
            weft_labs[file] = own
    finally:
        if weft_labs.get(file) is not own:
            own.close()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    report: pytest.TestReport = (yield).get_result()
    if not report.failed or report.when == "teardown" or LAB_OF_TEST not in item.stash:
        return

    parent = item.config.getoption("weft_artifacts")
    directory = parent and Path(parent) / re.sub(r"[^\w.-]+", "_", item.nodeid)[-200:]
    try:
        text = f"the status, the packets and any logs are in {item.stash[LAB_OF_TEST].save(directory)}"
    except LabError as error:
        text = f"cannot keep the lab's logs: {error}"
    report.sections.append(("weft", text))
