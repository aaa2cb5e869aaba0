"""Kafka's own kafka-acls.sh and kafka-configs.sh."""

import subprocess

import pytest
from reference.kafka import java

from support import brokers

from .launch import JARS, TIMEOUT

ACLS, CONFIGS = "org.apache.kafka.tools.AclCommand", "kafka.admin.ConfigCommand"
# Kafka 3 has the ACL tool in another package.
CURRENT = {name: jars for name, jars in JARS.items() if not name.startswith("java-3")}
LOGIN = """\
security.protocol=SASL_PLAINTEXT
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="root" password="{}";
"""


@pytest.fixture(params=CURRENT)
def tool(request, tmp_path):
    login, password = tmp_path / "login.properties", "correct-horse"
    login.write_text(LOGIN.format(password))
    with brokers.single(tmp_path) as cluster:
        cluster.cli("user", "create", "root", "--grant=manage:cluster:*", stdin=password)

        def run(main_class, arguments):
            server = ["--bootstrap-server", cluster.address, "--command-config", login]
            command = [*java(CURRENT[request.param]), main_class, *server, *arguments.split()]
            result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT)
            assert result.returncode == 0, result.stdout + result.stderr
            return result.stdout

        yield run


def test_the_acl_tool_adds_lists_and_removes(tool):
    acls = "--allow-principal User:ann --producer --idempotent --consumer --topic o --group g --transactional-id t"
    tool(ACLS, f"--add {acls}")
    tool(ACLS, "--add --allow-principal User:ann --operation All --topic eu. --resource-pattern-type prefixed")
    assert tool(ACLS, "--list").count("principal=User:ann") == 9
    tool(ACLS, f"--remove --force {acls}")
    assert tool(ACLS, "--list").count("principal=User:ann") == 1


def test_the_config_tool_sets_describes_and_deletes_a_credential(tool):
    user = "--entity-type users --entity-name ann"
    tool(CONFIGS, f"{user} --alter --add-config SCRAM-SHA-512=[password=secret]")
    assert "SCRAM-SHA-512=iterations=4096" in tool(CONFIGS, f"{user} --describe")
    tool(CONFIGS, f"{user} --alter --delete-config SCRAM-SHA-512")
    assert "'ann'" not in tool(CONFIGS, "--entity-type users --describe")
