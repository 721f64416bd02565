"""The recording rules give other programs their names and labels, with the right values: promtool plays them."""

import json

from folders import MONITORING
from test_alerts import needs_promtool, promtool, series

pytestmark = needs_promtool


def check(tmp_path, rules, inputs, wanted):
    """`wanted` has a number for each query."""
    checks = [{"expr": f"sum({query})", "eval_time": "5m", "exp_samples": [{"labels": "{}", "value": value}]} for query, value in wanted.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(MONITORING / rules)], "evaluation_interval": "1m", "tests": [test]}))
    promtool("test", "rules", file)


def test_cruise_control_finds_the_traffic_of_replication(tmp_path):
    inputs = [
        series("flowstone", "a", "kafka_server_brokertopicmetrics_replicationbytesin_total", "0+60x9"),
        series("flowstone", "a", "kafka_server_brokertopicmetrics_replicationbytesout_total", "0+120x9"),
    ]
    wanted = {
        'kafka_server_BrokerTopicMetrics_OneMinuteRate{name="ReplicationBytesInPerSec",topic=""}': 1,
        'kafka_server_BrokerTopicMetrics_OneMinuteRate{name="ReplicationBytesOutPerSec",topic=""}': 2,
    }
    check(tmp_path, "kafka-names.yml", inputs, wanted)


def test_confluents_boards_count_each_node_in_its_role(tmp_path):
    """Two controllers, the first of them active, and one broker."""

    def of(node, metric, value, labels=""):
        return series("flowstone", node, metric, f"{value}x9", ", ".join(filter(None, ['env="prod", namespace="kafka"', labels])))

    states = {"c1": "leader", "c2": "follower", "b": "observer"}
    inputs = [
        of("b", "kafka_server_brokermetadatametrics_last_applied_record_offset", 9),
        of("b", "kafka_server_brokertopicmetrics_bytesin_total", 70),
        of("b", "kafka_server_brokertopicmetrics_bytesin_total", 70, 'topic="orders"'),
        of("b", "kafka_server_quota_byte_rate", 5, 'resource="Produce", user="ann", clientId="app"'),
        of("b", "kafka_server_quota_byte_rate", 6, 'resource="Fetch", user="ann", clientId="app"'),
        of("b", "kafka_server_quota_request_time", 8, 'resource="Request", user="ann"'),
        of("b", "kafka_server_quota_throttle_time", 20, 'resource="Fetch", user="ann"'),
        of("c1", "kafka_controller_kafkacontroller_offlinepartitionscount", 3),
    ]
    for node, state in states.items():
        inputs += [
            of(node, "kafka_server_raftmetrics_current_state", 1, f'current_state="{state}"'),
            of(node, "kafka_server_raftmetrics_current_epoch", 7),
            of(node, "kafka_server_replicamanager_leadercount", 0),
            of(node, "kafka_controller_kafkacontroller_activecontrollercount", int(state == "leader")),
            of(node, "kafka_controller_kafkacontroller_preferredreplicaimbalancecount", 4),
        ]
    broker, controller = 'job="kafka-broker", env="prod"', 'job="kafka-controller", env="prod"'
    wanted = {
        f"count(kafka_server_replicamanager_leadercount{{{broker}}})": 1,
        f"count(kafka_server_raft_metrics_current_epoch{{{controller}}})": 2,
        f"kafka_server_brokertopicmetrics_bytesinpersec{{{broker}}}": 70,
        f'kafka_server_produce_byte_rate{{{broker}, user="ann", client_id="app"}}': 5,
        f"kafka_server_request_request_time{{{broker}}}": 8,
        f"kafka_server_fetch_throttle_time{{{broker}}}": 20,
        f"kafka_controller_kafkacontroller_offlinepartitionscount{{{broker}}}": 3,
        f"kafka_controller_kafkacontroller_preferredreplicaimbalancecount{{{controller}}}": 4,
        # As Strimzi's boards select it.
        'kafka_controller_kafkacontroller_offlinepartitionscount{namespace="kafka"}': 3,
    }
    check(tmp_path, "confluent-names.yml", inputs, wanted)
