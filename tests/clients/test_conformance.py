"""The conformance cases. Each runs in Rust, Python and Node.js, most against one public and two private brokers.

A driver runs each line of its input concurrently. It prefixes results with the command, and prints an error as its
kind followed by `not_applied` or `unknown`. Its optional argument is the client's timeout in milliseconds.

    publish TOPIC VALUE...   pipelines the values, each keyed by its first letter, and prints `ok`
    read TOPIC               prints each value
    consume TOPIC            the same, in a consumer group
    work TOPIC               prints each value that one of 8 handlers completes. Values that end in 7 fail once, and
                             `hold` prints `hold started` and runs until it prints `hold lost`. `gate` prints
                             `gate started` and waits for the file `go`. A value of x's is printed as `SIZE bytes`.
    fill TOPIC SIZE          publishes a value of that many x's, and prints `ok`
    store CACHE SIZE         puts such a value, gets it and prints it
    reauthenticate TOKEN     replaces the credentials, and prints `ok`
    incr CACHE               increments the key `count` and prints it
"""

import signal

import pytest
from launcher import BINARY
from timeouts import bound

from processes import DRIVERS
from relay import Relay
from support import brokers
from support.waiting import PATIENCE, concurrently, unique, until

VALUES = [f"{key}{number}" for number in range(30) for key in "abcdefgh"]
PARTS = VALUES[:80], VALUES[80:160], VALUES[160:]
NAMESPACE = "acme/default"
LARGE_BYTES = 16 << 20
# Longer than the timeout of one connection attempt.
SHORT_TIMEOUT_MS = f"{bound(3000):.0f}"


def by_key(values):
    return sorted(values, key=lambda value: value[0])


@pytest.fixture
def launch(private, start):
    """Creates a stream and a key-ordered queue per language, and returns a function that starts the drivers."""
    private.cli("tenant", "create", "acme")
    private.cli("role", "create", "acme/member", "--grant", "manage:tenant:acme")
    for name in DRIVERS:
        private.topic(3, f"{NAMESPACE}/{name}")
        settings = ["--set=ordering=key", "--set=retry_backoff_ms=20"]
        private.cli("queue", "create", f"{NAMESPACE}/{name}-jobs", "-p", 3, *settings)

    def launch(**login):
        drivers = {
            name: start(private, *command, **login or {"api_key": private.nodes[1].key})
            for name, command in DRIVERS.items()
        }
        for name, driver in drivers.items():
            driver.stream, driver.queue = f"{NAMESPACE}/{name}", f"{NAMESPACE}/{name}-jobs"
            driver.expect("ready")
        return list(drivers.values())

    return launch


def subscribe(drivers):
    for driver in drivers:
        driver.send("read", driver.stream)
        driver.send("consume", driver.stream)
        driver.send("work", driver.queue)


def publish(drivers, part):
    for driver in drivers:
        driver.send("publish", driver.stream, *PARTS[part])
        driver.send("publish", driver.queue, *PARTS[part])


def verify(drivers, part):
    """Every value up to this part is stored and read once, and reaches the groups in key order."""
    expected = by_key(value for values in PARTS[: part + 1] for value in values)
    for driver in drivers:
        assert set(driver.expect("publish", 2 * part + 2)) == {"ok"}, driver
        assert by_key(driver.expect("read", len(expected))) == expected, driver
        for command in ("consume", "work"):
            driver.until(lambda: len(set(driver.lines(command))) >= len(expected))  # noqa: B023
            assert by_key(dict.fromkeys(driver.lines(command))) == expected, driver


def exchange(drivers, part):
    publish(drivers, part)
    verify(drivers, part)


def test_key_order(launch):
    subscribe(drivers := launch())
    for part in range(3):
        exchange(drivers, part)
    for driver in drivers:
        assert by_key(driver.lines("work")) == by_key(VALUES), driver


def test_a_killed_owner(private, launch):
    subscribe(drivers := launch())
    exchange(drivers, 0)
    topics = [topic for driver in drivers for topic in (driver.stream, driver.queue)]
    leaders = [partition["leader"] for topic in topics for partition in private.partitions(topic)]
    owner = max((2, 3), key=leaders.count)
    assert owner in leaders
    # The frozen owner dies with requests in flight.
    private.nodes[owner].freeze()
    publish(drivers, 1)
    for driver in drivers:
        driver.expect("read", len(PARTS[0]) + 1)
    private.nodes[owner].kill()
    verify(drivers, 1)
    exchange(drivers, 2)


def test_a_restarted_gateway(private, launch):
    subscribe(drivers := launch())
    exchange(drivers, 0)
    for part, stop in ((1, private.nodes[1].kill), (2, private.nodes[1].stop)):
        publish(drivers, part)
        stop()
        private.nodes[1].start()
        verify(drivers, part)


def test_a_504_is_never_replayed(private, launch):
    def cache_on_node_2():
        private.cli("topic", "create", name := unique("cache"), "--kind", "cache", "-p", 1, "--replicas", 1)
        return until(lambda: private.partitions(name)[0]["leader"]) == 2 and name

    caches = {driver: until(cache_on_node_2) for driver in launch()}
    for driver, cache in caches.items():
        assert driver.request("incr", cache) == "1"
    private.cli("settings", "set", f"routing.forward_timeout_ms={bound(2000):.0f}")
    private.nodes[2].freeze()
    for driver, cache in caches.items():
        driver.send("incr", cache)
    for driver in caches:
        assert driver.expect("incr", 2)[-1] == "outcome_unknown unknown", driver
    private.nodes[2].process.send_signal(signal.SIGCONT)
    for driver, cache in caches.items():
        # The owner may apply the request that it finds in its socket, but gets no other.
        assert private.cli("cache", "get", cache, "count").strip() in ("1", "2")
        assert driver.request("incr", "missing") == "topic_not_found not_applied"


def test_a_lost_lease(private, launch):
    for driver in (drivers := launch()):
        private.cli("queue", "create", f"{driver.queue}-held", "--set", f"lease_ms={bound(3000):.0f}")
        driver.send("publish", f"{driver.queue}-held", "hold")
        driver.send("work", f"{driver.queue}-held")
        driver.expect("hold started")
        private.cli("queue", "cancel", f"{driver.queue}-held", "--partition", 0, "--offset", 0)
    for driver in drivers:
        driver.expect("hold lost")


def test_an_expired_token(private, launch, provider, tmp_path):
    """On a slow machine, the token expires before the subscriptions open, with the same errors."""
    file = tmp_path / "token"
    file.write_text(provider.token(private.nodes[1], "acme", "member", token_lifetime_ms=3000))
    subscribe(drivers := launch(api_key_file=file))
    for driver in drivers:
        # A worker waits for a renewal instead.
        assert driver.expect("read") == ["unauthenticated not_applied"], driver
        assert driver.request("publish", driver.stream, "late") == "unauthenticated not_applied", driver
        assert private.read(driver.stream) == []


def test_a_renewed_token_file(private, launch, provider, start, tmp_path):
    """Also covers the CLI. Retiring its signing key ends the first token at a known moment."""
    file, gateway = tmp_path / "token", private.nodes[1]
    file.write_text(provider.token(gateway, "acme", "member"))
    subscribe(drivers := launch(api_key_file=file))
    cli = start(private, BINARY, "consume", drivers[0].stream, "--follow", api_key_file=file)
    exchange(drivers, 0)
    cli.expect("", len(PARTS[0]))
    for driver in drivers:
        private.cli("queue", "create", f"{driver.queue}-held")
        private.cli("queue", "put", f"{driver.queue}-held", stdin="hold\n")
        driver.send("work", f"{driver.queue}-held")
        driver.expect("hold started")

    old = {program: program.connections() for program in [*drivers, cli]}
    file.write_text(file.read_text()[:40])
    until(lambda: "failed login" in gateway.log(), gateway.log)
    exchange(drivers, 1)

    private.cli("token", "rotate-key", "acme")
    file.write_text(provider.token(gateway, "acme", "member"))
    until(lambda: not any(sockets & program.connections() for program, sockets in old.items()))
    for _ in range(2):
        private.cli("token", "rotate-key", "acme")
    exchange(drivers, 2)
    assert by_key(cli.expect("", len(VALUES))) == by_key(VALUES)
    assert [driver.lines("hold") for driver in drivers] == [["started"]] * len(drivers)


def test_a_token_that_is_renewed_late(private, launch, provider, tmp_path):
    """One worker per language follows a key file, and another is reauthenticated."""
    file, gateway = tmp_path / "token", private.nodes[1]
    for name in DRIVERS:
        private.cli("queue", "create", f"{NAMESPACE}/{name}-jobs-manual")
    file.write_text(provider.token(gateway, "acme", "member", token_lifetime_ms=round(bound(10_000))))
    following, manual = launch(api_key_file=file), launch(api_key=file.read_text())
    for driver in manual:
        driver.queue += "-manual"
    for driver in (drivers := following + manual):
        driver.send("read", driver.stream)
        driver.send("work", driver.queue)
        driver.send("publish", driver.queue, "before")
    for driver in drivers:
        assert driver.expect("read") == ["unauthenticated not_applied"], driver
        assert driver.request("publish", driver.queue, "refused") == "unauthenticated not_applied", driver
        private.cli("queue", "put", driver.queue, "--key-separator", ":", stdin="a:after\n")

    file.write_text(token := provider.token(gateway, "acme", "member"))
    for driver in manual:
        assert driver.request("reauthenticate", token) == "ok", driver
    assert [driver.expect("work", 2) for driver in drivers] == [["before", "after"]] * len(drivers), drivers


def test_16_mib_values(private, launch):
    for driver in launch():
        private.cli("topic", "create", cache := unique("cache"), "--kind", "cache", "-p", 1)
        assert driver.request("fill", driver.queue, LARGE_BYTES) == "ok", driver
        # A starved machine can cause an election, after which the application has to repeat a put.
        outcomes = (driver.request("store", cache, LARGE_BYTES) for _ in range(3))
        assert next((one for one in outcomes if one != "outcome_unknown unknown"), None) == f"{LARGE_BYTES} bytes", (
            driver
        )
        assert driver.request("work", driver.queue) == f"{LARGE_BYTES} bytes", driver


@pytest.fixture
def standalone(tmp_path):
    """A broker whose outage is total, and whose clients connect only to the address that they are given."""
    with brokers.single(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def workers(standalone, start):
    """Starts a worker per language, on the queue of that name."""

    def workers(*arguments, **settings):
        drivers = [start(standalone, *command, *arguments, **settings) for command in DRIVERS.values()]
        for name, driver in zip(DRIVERS, drivers, strict=True):
            driver.queue = name
            driver.send("work", name)
            driver.expect("ready")
        return drivers

    return workers


def create_queues(cluster, values, **settings):
    for name in DRIVERS:
        cluster.cli("queue", "create", name, "-p", 1, *(f"--set={key}={value}" for key, value in settings.items()))
        cluster.cli("queue", "put", name, "--key-separator", ":", stdin="".join(f"k:{value}\n" for value in values))


@pytest.mark.parametrize(("cut", "lease_ms"), [(Relay.disconnect, 30_000), (Relay.silence, 4000)])
def test_a_lost_lease_is_signalled_before_the_redelivery(standalone, workers, cut, lease_ms):
    def is_told_first(pair):
        holder, successor = pair
        successor.expect("hold started")
        return bool(holder.lines("hold lost"))

    create_queues(standalone, ["hold"], ordering="key", lease_ms=round(bound(lease_ms)), retry_backoff_ms=1)
    with Relay(standalone.address) as relay:
        for holder in (holders := workers(server=relay.address)):
            holder.expect("hold started")
        successors = workers()
        assert [holder.lines("hold") for holder in holders] == [["started"]] * len(DRIVERS)
        cut(relay)
        assert concurrently(is_told_first, zip(holders, successors, strict=True)) == [True] * len(DRIVERS)


def test_suspect_messages_block_no_others(standalone, workers):
    create_queues(standalone, ["hold"] * 4)
    for _ in range(2):
        for driver in workers():
            driver.expect("hold started", 4)
            driver.kill()
    for driver in (drivers := workers()):
        driver.expect("hold started")
        assert driver.request("publish", driver.queue, *VALUES[:5]) == "ok", driver
    completed = concurrently(lambda driver: sorted(driver.expect("work", 5)), drivers)
    assert completed == [VALUES[:5]] * len(DRIVERS)


def test_a_worker_that_starts_before_its_broker(standalone, workers):
    create_queues(standalone, ["job"])
    standalone.nodes[1].stop()
    drivers = workers(f"{2000 * PATIENCE:.0f}")
    # The outage lasts until workers with a shorter timeout have given up.
    for impatient in workers(SHORT_TIMEOUT_MS):
        assert impatient.expect("work")[0].endswith("not_applied"), impatient
    standalone.nodes[1].start()
    assert [driver.expect("work") for driver in drivers] == [["job"]] * len(DRIVERS)


def test_an_acknowledgement_outlasts_the_timeout(standalone, workers, tmp_path):
    """The second job has the same key, so it runs only after the first is acknowledged."""
    create_queues(standalone, ["gate", "next"], ordering="key", lease_ms=round(bound(12_000)))
    for driver in (drivers := workers(SHORT_TIMEOUT_MS)):
        driver.expect("gate started")
    standalone.nodes[1].kill()
    (tmp_path / "go").touch()
    for driver in drivers:
        driver.expect("work gate")
    # The outage lasts for two timeouts.
    for _ in range(2):
        outcomes = concurrently(lambda driver: driver.request("incr", "missing"), drivers)
        assert all(outcome.endswith("not_applied") for outcome in outcomes), drivers
    standalone.nodes[1].start()
    assert [driver.expect("work", 2) for driver in drivers] == [["gate", "next"]] * len(DRIVERS)
