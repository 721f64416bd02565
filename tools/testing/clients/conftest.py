"""Fixtures: one broker and one JVM for Kafka's tools a run; brokers of their own for tests that kill, restart or copy."""

import itertools
import os

import pytest

pytest.register_assert_rewrite("harness.requests", "harness.tiered_topic")

from harness import broker as brokers  # noqa: E402
from harness import s3  # noqa: E402
from harness.places import CLIENTS  # noqa: E402
from harness.site import Site  # noqa: E402
from harness.tools import Tools  # noqa: E402

names = itertools.count(1)


def pytest_report_header():
    return f"broker under test: {brokers.chosen().name}"


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if "all_tools" in item.fixturenames:
            item.add_marker(pytest.mark.jvm)


@pytest.fixture(scope="session")
def run_folder():
    """A folder of this run in the build folder; the last run's is cleared when the next one starts. Runs at the same time differ in FLOWSTONE_RUN."""
    folder = CLIENTS / "runs" / os.environ.get("FLOWSTONE_RUN", brokers.chosen().name)
    if folder.exists():
        brokers.shutil.rmtree(folder)
    folder.mkdir(parents=True)
    return folder


@pytest.fixture(scope="session")
def shared_broker(run_folder):
    # Many tests write records with times of 1970. Retention must not delete them under a test that runs when it comes.
    broker = brokers.chosen()(run_folder / "shared", settings={"log.retention.check.interval.ms": "86400000"})
    broker.start()
    yield broker
    broker.close()


@pytest.fixture
def broker(shared_broker):
    """The broker that most tests share. A test after which it is dead has failed, and the next one gets it restarted."""
    if not shared_broker.alive():
        shared_broker.start()
    yield shared_broker
    if not shared_broker.alive():
        pytest.fail(f"the broker died ({shared_broker.process.returncode}) in this test:\n{shared_broker.log_tail()}")


@pytest.fixture
def seaweed(run_folder):
    """SeaweedFS with an empty bucket."""
    if not s3.WEED:
        pytest.skip("SeaweedFS is missing: run `setup.sh seaweedfs`")
    server = s3.Seaweed(s3.WEED, run_folder / f"seaweed-{next(names)}")
    try:
        server.wait()
        yield server
    finally:
        server.close()


@pytest.fixture
def minio(run_folder):
    """MinIO with an empty bucket."""
    if not s3.MINIO:
        pytest.skip("MinIO is missing: run `setup.sh minio`")
    server = s3.Minio(s3.MINIO, run_folder / f"minio-{next(names)}")
    try:
        server.wait()
        yield server
    finally:
        server.close()


@pytest.fixture(params=["seaweed", "minio"])
def s3_server(request):
    """Each real S3 server."""
    return request.getfixturevalue(request.param)


@pytest.fixture
def new_broker(run_folder):
    """Makes brokers of the test's own, not yet started: new_broker(settings={...}, data=path, kind=Kafka)."""
    made = []

    def make(kind=None, **kwargs):
        broker = (kind or brokers.chosen())(run_folder / f"own-{next(names)}", **kwargs)
        made.append(broker)
        return broker

    yield make
    for broker in made:
        broker.close()


@pytest.fixture
def new_site(run_folder, name, request):
    """Makes a cluster of the test's own, and starts it: new_site(["broker,controller", "broker"], settings)."""

    def make(roles, settings):
        site = Site(run_folder / name, None, roles, settings)
        request.addfinalizer(site.close)
        site.set_up(site.brokers)
        return site

    return make


@pytest.fixture(scope="session")
def all_tools(run_folder):
    with (run_folder / "tools.log").open("wb") as log:
        tools = Tools(log)
        yield tools
        tools.close()


@pytest.fixture
def tools(all_tools, broker):
    """Kafka's tools against the shared broker: tools("kafka-topics", "--list")."""
    return bound(all_tools, broker)


def bound(all_tools, broker):
    def call(tool, *args, **kwargs):
        return all_tools.run(tool, *args, bootstrap=broker.bootstrap, **kwargs)

    call.start = lambda tool, *args, **kwargs: all_tools.start(tool, *args, bootstrap=broker.bootstrap, **kwargs)
    return call


@pytest.fixture
def bind_tools(all_tools):
    """Kafka's tools against a broker of the test's own: bind_tools(broker)("kafka-topics", ...)."""
    return lambda broker: bound(all_tools, broker)


@pytest.fixture
def name():
    """A name that no other test of this run uses, for topics and groups."""
    return f"t{os.getpid()}-{next(names)}"
