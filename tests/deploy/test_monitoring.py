"""The alert rules and the Grafana dashboard, against a Prometheus that scrapes real brokers."""

import itertools
import json
import re
import urllib.parse
from signal import SIGKILL

import pytest
import yaml

from support.certificates import tls_secret
from support.container import make_directory
from support.network import Network, http_get
from support.release import LOAD_BALANCER, PUBLIC_HOST, SERVICE_DOMAIN, Release
from support.tools import DEPLOY, ROOT, run, until

RULES_FILE = DEPLOY / "prometheus" / "alerts.yaml"
RULE_TESTS = ROOT / "tests" / "deploy" / "alerts.test.yaml"
RULES = [rule for group in yaml.safe_load(RULES_FILE.read_text())["groups"] for rule in group["rules"]]
DASHBOARD = json.loads((DEPLOY / "grafana" / "lockgate.json").read_text())
TARGETS = [target for panel in DASHBOARD["panels"] for target in panel.get("targets", [])]
VARIABLES = {"$job": "lockgate", "$instance": ".*", "$__rate_interval": "1m"}
TOKEN = "0123456789abcdef" * 4


def interpolate(query):
    return re.sub(r"\$\w+", lambda variable: VARIABLES[variable[0]], query)


def selectors(query):
    """Returns a query's series selectors: every name that is no function, keyword or label, with its matchers."""
    query = re.sub(r"\b(by|on) \([^)]*\)|\[[^]]*\]|\b(and|or|unless|offset)\b|ALERTS\{[^}]*\}", "", query)
    return re.findall(r"\b[a-zA-Z_]\w*\b(?!\s*\()(?:\{[^}]*\})?", query)


class Prometheus:
    def __init__(self, network, pods, ca_file):
        targets = [{"targets": [f"{p.address}:{p.port('admin')}"], "labels": {"instance": p.name}} for p in pods]
        job = {"job_name": "lockgate", "authorization": {"credentials": TOKEN}, "static_configs": targets}
        job |= {"scheme": "https", "tls_config": {"ca_file": str(ca_file), "server_name": PUBLIC_HOST}}
        intervals = {"scrape_interval": "500ms", "evaluation_interval": "1s"}
        config = network.directory / "prometheus.json"
        config.write_text(json.dumps({"global": intervals, "rule_files": [str(RULES_FILE)], "scrape_configs": [job]}))
        self.address = f"{network.gateway('inside')}:9090"
        options = [f"--storage.tsdb.path={network.directory / 'tsdb'}", f"--web.listen-address={self.address}"]
        network.spawn("prometheus", f"--config.file={config}", *options)
        until(lambda: http_get(f"http://{self.address}/-/ready")[0] == 200)

    def get(self, path, **parameters):
        status, body = http_get(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        assert status == 200, f"{parameters}: {body}"
        return json.loads(body)["data"]

    def query(self, query):
        return self.get("query", query=query)["result"]

    def active_alerts(self):
        """Pending or firing."""
        return {alert["labels"]["alertname"] for alert in self.get("alerts")["alerts"]}


@pytest.fixture(scope="module")
def monitored(tmp_path_factory):
    """One public and two private brokers with records, and their Prometheus. Certificate metrics need TLS."""
    directory = tmp_path_factory.mktemp("monitored")
    certificate = tls_secret(directory / "ca", PUBLIC_HOST, f"*.lockgate-nodes.{SERVICE_DOMAIN}")
    values = {
        "cluster": {"founders": 1},
        "brokers": {"replicas": 1},
        "privateBrokers": {"replicas": 2},
        "service": LOAD_BALANCER,
        "tls": {port: {"secretName": "tls"} for port in ("client", "peer", "admin")},
        "metrics": {"tokenSecretName": "metrics"},
    }
    with Network(directory) as network:
        release = Release(network, values, {"tls": certificate, "metrics": {"token": TOKEN}})
        prometheus = Prometheus(network, release.pods.values(), directory / "ca" / "ca.crt")
        mounts = {"/tls": (make_directory(directory / "tls", (0, 0), 0o755, certificate), False)}
        client = release.outside_client(options=["--tls-ca", "/tls/ca.crt"], mounts=mounts)
        client.wait_for_nodes(3)
        client.create_topic("orders")
        client.run("settings", "set", "metrics.sample_interval=200ms")
        client.run("queue", "create", "jobs")
        client.publish_and_consume("orders")
        client.run("group", "reset", "billing", "--topic", "orders", "--to", "latest")
        for name in ("group_lag", "queue_ready", "forward_owner_sessions"):
            until(lambda name=name: prometheus.query(f"count_over_time(lockgate_{name}[1m]) > 1"))
        until(lambda: len(prometheus.query("count_over_time(lockgate_ready[1m]) > 1")) == 3)
        yield release, prometheus


def test_promtool_accepts_the_rules_and_every_rule_has_a_passing_test():
    run("promtool", "check", "rules", RULES_FILE)
    run("promtool", "test", "rules", RULE_TESTS)
    assert {rule["alert"] for rule in RULES} == set(re.findall(r'alertname="(\w+)"', RULE_TESTS.read_text()))


def test_panels_have_distinct_ids_and_do_not_overlap():
    panels = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    boxes = [panel["gridPos"] for panel in panels]
    cells = [
        c for b in boxes for c in itertools.product(range(b["x"], b["x"] + b["w"]), range(b["y"], b["y"] + b["h"]))
    ]
    assert len(set(cells)) == len(cells)
    assert max(x for x, _ in cells) < 24


def test_selectors_are_extracted_from_any_query():
    query = 'sum by (a, le) (rate(one{b="c",d!="e"}[5m])) > 2 * time() and on (a) misspelled'
    assert selectors(query) == ['one{b="c",d!="e"}', "misspelled"]


def test_every_metric_and_label_value_in_a_rule_or_panel_exists(monitored):
    _, prometheus = monitored
    variables = [variable["query"] for variable in DASHBOARD["templating"]["list"] if variable["type"] == "query"]
    queries = [one["expr"] for one in RULES + TARGETS] + [query.rsplit(",", 1)[0] for query in variables]
    found = [selectors(interpolate(query)) for query in queries]
    assert all(found)
    # This one exists only while a transaction is open, as in crates/cli/tests/process/transactions.rs.
    expected = set(itertools.chain(*found)) - {"lockgate_transactions_overdue"}
    assert [selector for selector in expected if not prometheus.query(selector)] == []


def test_every_panel_has_data_with_the_labels_of_its_legend(monitored):
    _, prometheus = monitored
    for target in TARGETS:
        series = prometheus.query(interpolate(target["expr"]))
        assert series, target
        assert set(re.findall(r"\{\{(\w+)\}\}", target.get("legendFormat", ""))) <= series[0]["metric"].keys(), target


def test_alerts_are_quiet_until_a_broker_is_killed(monitored):
    release, prometheus = monitored
    until(lambda: {r["health"] for group in prometheus.get("rules")["groups"] for r in group["rules"]} == {"ok"})
    # On a loaded machine, these react to slow writes, to elections and to missed heartbeats.
    load = {"JournalSlow", "FrequentElections", "PublishesRejected", "ReplicationMessagesLost", "NodeFailed"}
    until(lambda: prometheus.active_alerts() <= {f"Lockgate{name}" for name in [*load, "DiskFilling"]})

    release.pods["lockgate-private-1002"].stop(SIGKILL)
    names = ["NodeUnreachable", "NodesNotLive", "PeersUnreachable", "ReplicasLagging", "PartitionsUnderReplicated"]
    until(lambda: prometheus.active_alerts() >= {f"Lockgate{name}" for name in [*names, "NodeFailed"]})
