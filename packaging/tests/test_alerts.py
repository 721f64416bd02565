"""Each alert fires while its reason lasts, alone, and clears afterwards: promtool plays two hours of each."""

import json
import re
import subprocess
from typing import NamedTuple

import boards
import pytest
import test_live
from folders import MONITORING
from harness.places import BUILD

PROMTOOL = BUILD / "tools" / "prometheus" / "usr" / "bin" / "promtool"
# Minutes that are well, that are not, and that are well again.
BEFORE, DURING, AFTER = 20, 40, 60


class Course(NamedTuple):
    """A series in promtool's notation: without the reason, and with it for a while."""

    well: str
    ill: str


def gauge(good, bad):
    return Course(f"{good}x{BEFORE + DURING + AFTER}", f"{good}x{BEFORE} {bad}x{DURING} {good}x{AFTER}")


def counter(good, bad):
    """Grows by so much a minute."""
    first, second = good * BEFORE, good * BEFORE + bad * DURING
    return Course(f"0+{good}x{BEFORE + DURING + AFTER}", f"0+{good}x{BEFORE} {first}+{bad}x{DURING} {second}+{good}x{AFTER}")


LAG = Course(f"0x{BEFORE + DURING + AFTER}", f"0x{BEFORE} 20000+100x{DURING} 0x{AFTER}")
# A controller that hears from the leader, then looks for one for a while: the state is a label.
VOTER = Course(f"1x{BEFORE + DURING + AFTER}", f"1x{BEFORE} stale _x{DURING} 1x{AFTER}")
NO_VOTER = Course(f"_x{BEFORE + DURING + AFTER}", f"_x{BEFORE} 1x{DURING} stale")
GROUP = 'consumergroup="billing", topic="orders"'
DIR = 'dir="/data"'
# Each metric with the labels that tell its series of one node apart.
REASONS = {
    "FlowstoneNodeDown": {("up", ""): gauge(1, 0)},
    "FlowstoneNotScraped": {("up", ""): VOTER},
    "FlowstoneNodeRestarts": {("process_start_time_seconds", ""): counter(0, 60)},
    "FlowstoneNoActiveController": {
        ("kafka_server_raftmetrics_current_state", 'current_state="follower"'): VOTER,
        ("kafka_server_raftmetrics_current_state", 'current_state="prospective"'): NO_VOTER,
    },
    "FlowstoneVoterBehind": {("flowstone_quorum_replica_lag_records", 'replica="2", role="voter"'): gauge(1, 600)},
    "FlowstoneMetadataErrors": {("kafka_controller_kafkacontroller_metadataerrorcount", ""): gauge(0, 1)},
    "FlowstoneBrokerFenced": {("kafka_controller_kafkacontroller_fencedbrokercount", ""): gauge(0, 1)},
    "FlowstoneOfflinePartitions": {("flowstone_cluster_offline_partitions", ""): gauge(0, 7)},
    "FlowstoneOfflineLogDirectory": {("kafka_log_logmanager_logdirectoryoffline", 'logDirectory="/data"'): gauge(0, 1)},
    "FlowstoneOfflineReplicas": {("kafka_server_replicamanager_offlinereplicacount", ""): gauge(0, 7)},
    "FlowstoneDamagedSegment": {("flowstone_log_damaged_segments", 'topic="orders", partition="3"'): gauge(0, 1)},
    "FlowstoneUncleanablePartitions": {("kafka_log_logcleanermanager_uncleanable_partitions_count", 'logDirectory="/data"'): gauge(0, 1)},
    "FlowstoneHangingTransaction": {("kafka_server_replicamanager_partitionswithlatetransactionscount", ""): gauge(0, 1)},
    "FlowstoneDeadLettersDropped": {("flowstone_share_dead_letters_dropped_total", 'group="jobs"'): counter(0, 1)},
    "FlowstoneCoordinatorMemory": {
        ("flowstone_coordinator_memory_bytes", 'kind="groups"'): gauge(40, 60),
        ("flowstone_coordinator_memory_limit_bytes", 'kind="groups"'): gauge(100, 100),
    },
    "FlowstoneUnderReplicated": {("kafka_server_replicamanager_underreplicatedpartitions", ""): gauge(0, 7)},
    "FlowstoneUnderMinIsr": {("kafka_server_replicamanager_underminisrpartitioncount", ""): gauge(0, 7)},
    "FlowstoneOneRack": {("flowstone_one_rack_partitions", ""): gauge(0, 7)},
    "FlowstoneEarlyIsrShrinks": {("flowstone_silent_follower_removals_total", ""): counter(0, 0), ("flowstone_slow_disk_removals_total", ""): counter(0, 1)},
    "FlowstoneLeaderImbalance": {
        ("kafka_controller_kafkacontroller_preferredreplicaimbalancecount", ""): gauge(1, 7),
        ("kafka_controller_kafkacontroller_globalpartitioncount", ""): gauge(24, 24),
    },
    "FlowstoneUncleanLeaderElection": {("kafka_controller_controllerstats_uncleanleaderelections_total", ""): counter(0, 1)},
    "FlowstoneDiskFilling": {("flowstone_dir_usable_bytes", DIR): gauge(40, 20), ("flowstone_dir_size_bytes", DIR): gauge(100, 100)},
    "FlowstoneDiskAlmostFull": {("flowstone_dir_usable_bytes", DIR): gauge(40, 5), ("flowstone_dir_size_bytes", DIR): gauge(100, 100)},
    # The lag grows while the group is behind, then goes away.
    "FlowstoneConsumerLag": {("kafka_consumergroup_lag_sum", GROUP): LAG},
    "FlowstoneConsumersStopped": {
        ("kafka_consumergroup_lag_sum", GROUP): gauge(3, 959),
        ("kafka_consumergroup_current_offset_sum", GROUP): gauge(5, 5),
        ("kafka_consumergroup_members", 'consumergroup="billing"'): gauge(1, 0),
    },
    "FlowstoneProduceFails": {("kafka_server_brokertopicmetrics_failedproducerequests_total", 'topic="orders"'): counter(0, 60)},
    "FlowstoneBatchesRefused": {("kafka_server_brokertopicmetrics_bytesrejected_total", 'topic="orders"'): counter(0, 60)},
    "FlowstoneLoginsFail": {("kafka_server_socket_server_metrics_failed_authentication_total", 'listener="APPS", networkProcessor="0"'): counter(1, 60)},
    "FlowstoneDenials": {("flowstone_authorization_denials_total", ""): counter(1, 60)},
    "FlowstoneAuditIncomplete": {("flowstone_audit_lost_total", ""): counter(0, 5), ("flowstone_audit_failures_total", ""): counter(0, 0)},
    "FlowstoneSlowDisk": {("flowstone_commit_seconds_total", ""): counter(1, 30), ("flowstone_commit_groups_total", ""): counter(60, 60)},
    "FlowstoneDiskHangs": {("flowstone_commit_running_seconds", 'shard="0"'): gauge(1, 60), ("flowstone_commit_running_seconds", 'shard="1"'): gauge(0, 60)},
    "FlowstoneTieredStoreFails": {("flowstone_tiered_store_failing", ""): gauge(0, 1)},
    "FlowstoneTieredReadsFail": {("kafka_server_brokertopicmetrics_remotefetcherrors_total", 'topic="orders"'): counter(0, 1)},
    "FlowstoneTieredUploadLag": {
        ("kafka_server_brokertopicmetrics_remotecopylagbytes", 'topic="orders"'): gauge(300, 2000),
        ("kafka_server_brokertopicmetrics_remotecopybytes_total", 'topic="orders"'): counter(100, 100),
    },
    "FlowstoneOpenFiles": {("process_open_fds", ""): gauge(100, 900), ("process_max_fds", ""): gauge(1000, 1000)},
    "FlowstoneCertificateRenewalFailed": {("flowstone_certificate_renewal_failed", 'listener="SSL"'): gauge(0, 1)},
    "FlowstoneCertificateEnds": {("flowstone_certificate_ends_timestamp_seconds", 'listener="SSL"'): gauge(2_000_000, 1_000_000)},
}
# An almost full disk is a filling one, too.
ALSO = {"FlowstoneDiskAlmostFull": ["FlowstoneDiskFilling"]}

needs_promtool = pytest.mark.skipif(not PROMTOOL.exists(), reason="needs promtool: tools/testing/clients/setup.sh promtool")


def promtool(*words):
    done = subprocess.run([PROMTOOL, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_has_a_reason_here():
    assert re.findall(r"^ +- alert: (\w+)$", (MONITORING / "alerts.yml").read_text(), re.M) == list(REASONS)


def test_every_alert_is_tried_on_real_nodes():
    """It is here since `make test` leaves those tests out."""
    assert REASONS.keys() == test_live.REASONS.keys() | test_live.WHEN_A_NODE_GOES | test_live.OF_OTHER_TESTS


def series(job, node, metric, values, labels=""):
    together = ", ".join(filter(None, [f'job="{job}", instance="{node}"', labels]))
    return {"series": f"{metric}{{{together}}}", "values": values}


def case(alert, state, *, fires, other=None):
    """Two clusters of one node, the first of them ill, beside Apache Kafka, which is ill too and has alerts of its own."""

    def firing(minute, alerts):
        samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(alerts)]
        return {"expr": 'sort(count by (alertname) (ALERTS{alertstate="firing"}))', "eval_time": f"{minute}m", "exp_samples": samples}

    always = f"1x{BEFORE + DURING + AFTER}"
    inputs = [series("flowstone", node, "flowstone_cluster_info", always, f'cluster_id="of {node}"') for node in "ab"]
    inputs += [series("flowstone", "a", "kafka_server_kafkaserver_brokerstate", state)]
    of_job = alert == "FlowstoneNotScraped"
    inputs += [] if of_job else [series("flowstone", "other", "up", always)]
    for (metric, labels), course in (REASONS[alert] | (other or {})).items():
        inputs += [
            series("flowstone", "a", metric, course.ill, labels),
            series("flowstone", "b", metric, course.ill if of_job else course.well, labels),
            series("kafka", "c", metric, course.ill, labels),
        ]
    during = [alert, *ALSO.get(alert, [])] if fires else []
    checks = [firing(BEFORE - 1, []), firing(BEFORE + DURING - 1, during), firing(BEFORE + DURING + AFTER - 1, [])]
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}


@needs_promtool
def test_alerts_fire_and_clear(tmp_path):
    tests = [case(alert, gauge(3, 3).well, fires=True) for alert in REASONS]
    # A node that starts opens its logs one after another.
    tests.append(case("FlowstoneOfflineReplicas", gauge(3, 1).ill, fires=False))
    # A group with members has stopped only if its lag grows.
    members = {("kafka_consumergroup_members", 'consumergroup="billing"'): gauge(1, 1)}
    for lag, fires in ((counter(0, 1), True), (gauge(1, 1), False)):
        tests.append(case("FlowstoneConsumersStopped", gauge(3, 3).well, fires=fires, other=members | {("kafka_consumergroup_lag_sum", GROUP): lag}))
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(MONITORING / "alerts.yml")], "evaluation_interval": "1m", "tests": tests}))
    promtool("test", "rules", file)


@needs_promtool
def test_every_panel_has_a_query_that_prometheus_reads(tmp_path):
    boards.write(tmp_path)
    queries = [target["expr"] for file in tmp_path.glob("*.json") for panel in json.loads(file.read_text())["panels"] for target in panel["targets"]]
    assert len(queries) >= 20
    # Grafana puts its own variables in; a recording rule is the query that promtool checks.
    rules = [{"record": f"panel:{number}", "expr": query.replace("$__rate_interval", "1m")} for number, query in enumerate(queries)]
    file = tmp_path / "rules.yml"
    file.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    promtool("check", "rules", file)
