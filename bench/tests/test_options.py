import pytest

from harness import __main__ as main
from harness import page, process
from harness.__main__ import check_page, parse_options, plan, select
from harness.groups import TARGETS
from harness.process import BenchError


def test_a_group_is_selected_once():
    assert select([TARGETS[-1].name, "targets"]) == [TARGETS[-1], *TARGETS[:-1]]


@pytest.mark.parametrize(
    "option", ["--runs=2", "--quick", "--no-kafka", "--set=a=1", "--volume-mb=30", "--warm-seconds=0"]
)
def test_an_experiment_may_not_write_the_page(option, capsys):
    with pytest.raises(SystemExit):
        parse_options([option])
    assert "add --print" in capsys.readouterr().err
    parse_options([option, "--print"])
    parse_options([option, "--only", "failover"])


def test_only_settings_of_the_command_line_reach_a_broker(monkeypatch):
    options = parse_options(["--print", "--set", "journal.file_bytes=8MiB", "--set", "LOCKGATE_SHARDS_COUNT=3"])
    monkeypatch.setattr(process, "overrides", dict(options.set))
    monkeypatch.setenv("LOCKGATE_LOG_LEVEL", "debug")
    variables = process.environment({"LOCKGATE_SHARDS_COUNT": "1"})
    assert (variables["LOCKGATE_JOURNAL_FILE_BYTES"], variables["LOCKGATE_SHARDS_COUNT"]) == ("8MiB", "3")
    assert "LOCKGATE_LOG_LEVEL" not in variables


def test_one_kafka_serves_all_selected_groups():
    def planned(*arguments):
        options = parse_options(["--print", "--only", *arguments])
        result = plan(select(options.only), options)
        return result.kafka_brokers, result.has_volumes

    assert planned("kafka-single") == (1, False)
    assert planned("volume-12", "kafka-partitions") == (3, True)
    assert planned("volume-12", "--no-kafka") == (0, True)
    assert planned("kafka-gateway") == (0, False)


def test_a_partial_run_of_another_build_is_refused(monkeypatch, tmp_path):
    (tmp_path / "page").write_text(page.update_table(main.PAGE.read_text(), TARGETS, {}, "old"))
    monkeypatch.setattr(main, "PAGE", tmp_path / "page")
    with pytest.raises(BenchError, match="add --reset"):
        check_page(TARGETS[:1], "new", may_reset=False)
    check_page(TARGETS[:1], "new", may_reset=True)
    check_page(TARGETS[:1], "old", may_reset=False)
    check_page(TARGETS, "new", may_reset=False)
