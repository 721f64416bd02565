"""Grafana boards of a cluster, its consumer groups, its nodes and its tiered storage: `python3 boards.py DIR` writes their JSON files there."""

import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

# Grafana's grid is 24 units wide. The width and the height of each type of panel:
GRID = 24
SIZES = {"stat": (4, 4), "timeseries": (12, 8), "table": (12, 8)}
NODES = 'job="flowstone", instance=~"$instance"'
# The lines of a panel that could have one for each topic or shard.
LINES_MAX = 10


@dataclass(frozen=True)
class Panel:
    """The queries, each with what its lines are called, and how Grafana shows them."""

    title: str
    unit: str
    queries: dict[str, str]
    kind: str = "timeseries"
    steps: tuple[tuple[float | None, str], ...] = ()
    """The colour of a tile from each value on."""
    may_be_empty: bool = False
    """Whether a healthy cluster has no series for it."""


def tile(title: str, query: str, *steps: tuple[float | None, str], unit: str = "short") -> Panel:
    """The latest value, in a colour."""
    return Panel(title, unit, {query: ""}, "stat", steps or ((None, "green"), (1, "red")))


def table(title: str, unit: str, query: str, *, may_be_empty: bool = True) -> Panel:
    """The latest series, one in each row."""
    return Panel(title, unit, {query: ""}, "table", may_be_empty=may_be_empty)


def top(query: str) -> str:
    """The largest series."""
    return f"topk({LINES_MAX}, {query})"


def rate(metric: str, by: str, labels: str = NODES) -> str:
    """A counter's growth a second, added up."""
    return f"sum by ({by}) (rate({metric}{{{labels}}}[$__rate_interval]))"


def p99(buckets: str, by: str) -> str:
    """The 99th percentile of a histogram."""
    return f"histogram_quantile(0.99, {rate(buckets, f'{by}, le')})"


def with_id(query: str, roles: str = ".*") -> str:
    """The series of the nodes with these roles, with the label node_id."""
    return f'{query} * on (instance) group_left (node_id) flowstone_node_info{{{NODES}, roles=~"{roles}"}}'


TOPIC = f'{NODES}, topic!=""'
USED = f"1 - flowstone_dir_usable_bytes{{{NODES}}} / flowstone_dir_size_bytes{{{NODES}}}"
# A node that is down has no flowstone_cluster_info any more, so it cannot be among the chosen nodes.
UP = 'up{job="flowstone"}'
CLUSTER = [
    tile("Nodes that are down", f"sum(1 - {UP})"),
    tile("Active controllers", f"sum(kafka_controller_kafkacontroller_activecontrollercount{{{NODES}}})", (None, "red"), (1, "green"), (2, "red")),
    tile("Partitions without a leader", f"max(flowstone_cluster_offline_partitions{{{NODES}}})"),
    tile("Under min.insync.replicas", f"sum(kafka_server_replicamanager_underminisrpartitioncount{{{NODES}}})"),
    tile("Offline log directories", f"sum(kafka_log_logmanager_offlinelogdirectorycount{{{NODES}}})"),
    tile("Fullest disk", f"max({USED})", (None, "green"), (0.75, "orange"), (0.92, "red"), unit="percentunit"),
    table("Alerts that fire", "short", 'count by (alertname, instance, severity) (ALERTS{alertname=~"Flowstone.*", alertstate="firing"})'),
    table("Partitions under min.insync.replicas", "short", f"max by (topic, partition) (kafka_cluster_partition_underminisr{{{NODES}}}) > 0"),
    table(
        "Nodes, their roles and their versions",
        "short",
        f"max by (instance, node_id, roles, version) (flowstone_node_info{{{NODES}}} * on (instance) group_left (version) flowstone_build_info{{{NODES}}})",
        may_be_empty=False,
    ),
    Panel("Active controller, as each node sees it", "short", {with_id(f"kafka_server_raftmetrics_current_leader{{{NODES}}}"): "node {{node_id}}"}),
    Panel("Nodes that answer", "short", {UP: "{{instance}}"}),
    Panel("Time since each node started", "s", {f"time() - process_start_time_seconds{{{NODES}}}": "{{instance}}"}),
    Panel("Bytes in, largest topics", "Bps", {top(rate("kafka_server_brokertopicmetrics_bytesin_total", "topic", TOPIC)): "{{topic}}"}),
    Panel("Bytes out, largest topics", "Bps", {top(rate("kafka_server_brokertopicmetrics_bytesout_total", "topic", TOPIC)): "{{topic}}"}),
    Panel(
        "Bytes in and out by broker",
        "Bps",
        {
            rate("kafka_server_brokertopicmetrics_bytesin_total", "instance", TOPIC): "in {{instance}}",
            rate("kafka_server_brokertopicmetrics_bytesout_total", "instance", TOPIC): "out {{instance}}",
        },
    ),
    Panel("Records in, largest topics", "suffix:/s", {top(rate("kafka_server_brokertopicmetrics_messagesin_total", "topic", TOPIC)): "{{topic}}"}),
    Panel(
        "Produces and fetches that failed",
        "suffix:/s",
        {
            rate("kafka_server_brokertopicmetrics_failedproducerequests_total", "topic", TOPIC): "produce {{topic}}",
            rate("kafka_server_brokertopicmetrics_failedfetchrequests_total", "topic", TOPIC): "fetch {{topic}}",
        },
    ),
    Panel(
        "Replicas that need attention",
        "short",
        {
            f"sum(kafka_server_replicamanager_underreplicatedpartitions{{{NODES}}})": "under-replicated partitions",
            f"sum(kafka_server_replicamanager_offlinereplicacount{{{NODES}}})": "replicas that cannot be written",
        },
    ),
    Panel("ISR shrinks", "suffix:/s", {rate("kafka_server_replicamanager_isrshrinks_total", "instance"): "{{instance}}"}),
    Panel("Lag of voters and observers of the metadata log", "short", {f"flowstone_quorum_replica_lag_records{{{NODES}}}": "{{replica}}"}, may_be_empty=True),
    Panel(
        "Brokers and controllers",
        "short",
        {
            f"sum(kafka_controller_kafkacontroller_activecontrollercount{{{NODES}}})": "active controllers",
            f"max(kafka_controller_kafkacontroller_activebrokercount{{{NODES}}})": "brokers",
            f"max(kafka_controller_kafkacontroller_fencedbrokercount{{{NODES}}})": "fenced brokers",
        },
    ),
    Panel("Partitions that each broker leads", "short", {with_id(f"kafka_server_replicamanager_leadercount{{{NODES}}}", "broker.*"): "broker {{node_id}}"}),
    Panel(
        "Bytes copied from leaders",
        "Bps",
        {with_id(rate("kafka_server_brokertopicmetrics_replicationbytesin_total", "instance"), "broker.*"): "broker {{node_id}}"},
    ),
    Panel("Largest lag of a follower", "short", {with_id(f"kafka_server_replicafetchermanager_maxlag{{{NODES}}}", "broker.*"): "broker {{node_id}}"}),
    table("Clients that are throttled", "ms", top(f"max by (resource, user, clientId) (kafka_server_quota_throttle_time{{{NODES}}}) > 0")),
    Panel("Size of the largest topics, with all replicas", "bytes", {top(f"sum by (topic) (kafka_log_log_size{{{NODES}}})"): "{{topic}}"}),
    Panel("Fullness of disks", "percentunit", {USED: "{{instance}} {{dir}}"}),
    table(
        "Time until a disk is full, at the rate of the last hour",
        "s",
        f"flowstone_dir_usable_bytes{{{NODES}}} / (-deriv(flowstone_dir_usable_bytes{{{NODES}}}[1h]) > 0)",
    ),
]
# When a group moves to another coordinator, two nodes have series of it for a while. They are not added up.
GROUPS = [
    Panel("Lag", "short", {f"max by (consumergroup, topic) (kafka_consumergroup_lag_sum{{{NODES}}})": "{{consumergroup}} {{topic}}"}),
    Panel(
        "Lag in time, estimated from the topic's rate",
        "s",
        {
            f"max by (consumergroup, topic) (kafka_consumergroup_lag_sum{{{NODES}}}) / on (topic) group_left () "
            f"(sum by (topic) (rate(kafka_server_brokertopicmetrics_messagesin_total{{{TOPIC}}}[15m])) > 0)": "{{consumergroup}} {{topic}}"
        },
    ),
    table(
        "Partitions with the largest lag", "short", top(f"max by (consumergroup, topic, partition) (kafka_consumergroup_lag{{{NODES}}})"), may_be_empty=False
    ),
    Panel(
        "Records committed",
        "suffix:/s",
        {f"max by (consumergroup, topic) (deriv(kafka_consumergroup_current_offset_sum{{{NODES}}}[5m]))": "{{consumergroup}} {{topic}}"},
    ),
    Panel("Members", "short", {f"max by (consumergroup) (kafka_consumergroup_members{{{NODES}}})": "{{consumergroup}}"}),
]
SLOWEST = f'{NODES}, quantile="0.99"'
STAGES = {
    "request queue": "kafka_network_requestmetrics_requestqueuetimems",
    "local": "kafka_network_requestmetrics_localtimems",
    "remote": "kafka_network_requestmetrics_remotetimems",
    "response queue": "kafka_network_requestmetrics_responsequeuetimems",
    "response send": "kafka_network_requestmetrics_responsesendtimems",
}
NODE = [
    # Fetches are counted twice: as Fetch, and by who sent them.
    Panel("Requests", "reqps", {rate("kafka_network_requestmetrics_requests_total", "request", f'{NODES}, request!~"Fetch.+"'): "{{request}}"}),
    Panel("Errors in responses", "suffix:/s", {rate("kafka_network_requestmetrics_errors_total", "error", f'{NODES}, error!="NONE"'): "{{error}}"}),
    Panel("Time of a produce, 99th percentile", "ms", {f'kafka_network_requestmetrics_totaltimems{{{SLOWEST}, request="Produce"}}': "{{instance}}"}),
    Panel(
        "Time of a consumer's fetch with its wait for records, 99th percentile",
        "ms",
        {f'kafka_network_requestmetrics_totaltimems{{{SLOWEST}, request="FetchConsumer"}}': "{{instance}}"},
    ),
    *(
        Panel(
            f"Stages of {title} on the slowest node, 99th percentile",
            "ms",
            {f'max({metric}{{{SLOWEST}, request="{request}"}})': stage for stage, metric in STAGES.items() if stage != left_out},
        )
        for title, request, left_out in (("a produce", "Produce", None), ("a consumer's fetch without its wait for records", "FetchConsumer", "remote"))
    ),
    Panel(
        "Slow requests by what they waited for",
        "reqps",
        {f"{rate('flowstone_slow_requests_total', 'instance, cause')} > 0": "{{instance}} {{cause}}"},
        may_be_empty=True,
    ),
    Panel("Delay of the shards' loops, 99th percentile", "s", {p99("flowstone_shard_loop_delay_seconds_bucket", "instance"): "{{instance}}"}),
    Panel("Time of a commit, 99th percentile", "s", {top(p99("flowstone_commit_duration_seconds_bucket", "instance, dir")): "{{instance}} {{dir}}"}),
    Panel(
        "Connections", "short", {f"sum by (instance, listener) (kafka_server_socket_server_metrics_connection_count{{{NODES}}})": "{{instance}} {{listener}}"}
    ),
    Panel("Busiest shards", "percentunit", {top(rate("flowstone_shard_busy_seconds_total", "instance, shard")): "{{instance}} shard {{shard}}"}),
    Panel(
        "Time of a disk flush",
        "s",
        {
            f"{rate('flowstone_commit_seconds_total', 'instance')} / {rate('flowstone_commit_groups_total', 'instance')}": "{{instance}}",
            f"max by (instance) (flowstone_commit_running_seconds{{{NODES}}})": "{{instance}}, still running",
        },
    ),
    Panel("CPUs in use", "short", {f"rate(process_cpu_seconds_total{{{NODES}}}[$__rate_interval])": "{{instance}}"}),
    Panel("Memory", "bytes", {f"process_resident_memory_bytes{{{NODES}}}": "{{instance}}"}),
    Panel(
        "Memory by what it is for, on the node that uses most",
        "bytes",
        {
            f"max by (kind) (sum by (instance, kind) (flowstone_memory_bytes{{{NODES}}}))": "{{kind}}",
            f"max by (kind) (sum by (instance, kind) (flowstone_memory_limit_bytes{{{NODES}}}))": "limit of {{kind}}",
        },
    ),
    Panel("Open files", "short", {f"process_open_fds{{{NODES}}}": "{{instance}}"}),
    Panel("Logins that failed", "suffix:/s", {rate("kafka_server_socket_server_metrics_failed_authentication_total", "listener"): "{{listener}}"}),
    Panel("Operations that were denied", "suffix:/s", {rate("flowstone_authorization_denials_total", "instance"): "{{instance}}"}),
    Panel("Time until certificates end", "s", {f"flowstone_certificate_ends_timestamp_seconds{{{NODES}}} - time()": "{{instance}} {{listener}}"}),
]
TIERED = [
    replace(panel, may_be_empty=True)
    for panel in (
        Panel("Brokers whose store fails", "short", {with_id(f"flowstone_tiered_store_failing{{{NODES}}}"): "node {{node_id}}"}),
        Panel("Waiting for the upload", "bytes", {top(f"sum by (topic) (kafka_server_brokertopicmetrics_remotecopylagbytes{{{TOPIC}}})"): "{{topic}}"}),
        Panel("Uploads", "Bps", {top(rate("kafka_server_brokertopicmetrics_remotecopybytes_total", "topic", TOPIC)): "{{topic}}"}),
        Panel("Remote reads", "Bps", {top(rate("kafka_server_brokertopicmetrics_remotefetchbytes_total", "topic", TOPIC)): "{{topic}}"}),
        Panel("Size in the store", "bytes", {top(f"sum by (topic) (kafka_server_brokertopicmetrics_remotelogsizebytes{{{TOPIC}}})"): "{{topic}}"}),
        Panel(
            "Errors",
            "ops",
            {
                rate("kafka_server_brokertopicmetrics_remotecopyerrors_total", "job", TOPIC): "uploads",
                rate("kafka_server_brokertopicmetrics_remotefetcherrors_total", "job", TOPIC): "reads",
                rate("kafka_server_brokertopicmetrics_remotedeleteerrors_total", "job", TOPIC): "deletions",
            },
        ),
    )
]
BOARDS = {
    "flowstone-cluster": ("Flowstone: cluster", CLUSTER),
    "flowstone-groups": ("Flowstone: consumer groups", GROUPS),
    "flowstone-nodes": ("Flowstone: nodes", NODE),
    "flowstone-tiered": ("Flowstone: tiered storage", TIERED),
}


def panel_json(number: int, panel: Panel, place: dict[str, int]) -> dict[str, Any]:
    """One panel as Grafana stores it."""
    source = {"type": "prometheus", "uid": "${datasource}"}
    latest: dict[str, Any] = {} if panel.kind == "timeseries" else {"instant": True, "format": "table" if panel.kind == "table" else "time_series"}
    targets = [
        {"refId": chr(ord("A") + index), "datasource": source, "expr": query, "legendFormat": legend, **latest}
        for index, (query, legend) in enumerate(panel.queries.items())
    ]
    defaults: dict[str, Any] = {"unit": panel.unit, "min": 0}
    if panel.unit == "percentunit":
        defaults["max"] = 1
    options: dict[str, Any] = {}
    if panel.kind == "timeseries":
        defaults["custom"] = {"fillOpacity": 10, "showPoints": "never"}
        options = {"legend": {"displayMode": "list", "placement": "bottom"}, "tooltip": {"mode": "multi", "sort": "desc"}}
    if panel.kind == "stat":
        defaults["thresholds"] = {"mode": "absolute", "steps": [{"value": value, "color": colour} for value, colour in panel.steps]}
        options = {"colorMode": "background", "graphMode": "none", "reduceOptions": {"calcs": ["lastNotNull"]}}
    return {
        "id": number + 1,
        "type": panel.kind,
        "title": panel.title,
        "datasource": source,
        "gridPos": place,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options,
        "targets": targets,
        "transformations": [{"id": "organize", "options": {"excludeByName": {"Time": True}}}] if panel.kind == "table" else [],
    }


def places(panels: list[Panel]) -> Iterator[dict[str, int]]:
    """Fills the grid row by row."""
    x = y = 0
    for panel in panels:
        width, height = SIZES[panel.kind]
        yield {"x": x, "y": y, "w": width, "h": height}
        x, y = (0, y + height) if x + width >= GRID else (x + width, y)


def choice(name: str, label: str, query: str, *, many: bool) -> dict[str, Any]:
    """A choice above the panels, of one value or of many."""
    return {
        "name": name,
        "label": label,
        "type": "query",
        "datasource": {"type": "prometheus", "uid": "${datasource}"},
        "query": {"query": query, "refId": name},
        "multi": many,
        "includeAll": many,
        "refresh": 2,
    }


def board_json(uid: str, title: str, panels: list[Panel]) -> dict[str, Any]:
    """One board, with a choice of the data source, of the cluster and of its nodes."""
    choices = [
        {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
        choice("cluster", "Cluster", 'label_values(flowstone_cluster_info{job="flowstone"}, cluster_id)', many=False),
        choice("instance", "Node", 'label_values(flowstone_cluster_info{job="flowstone", cluster_id="$cluster"}, instance)', many=True),
    ]
    return {
        "uid": uid,
        "title": title,
        "tags": ["flowstone"],
        "schemaVersion": 39,
        "refresh": "30s",
        "graphTooltip": 1,
        "links": [{"type": "dashboards", "tags": ["flowstone"], "includeVars": True, "keepTime": True}],
        "time": {"from": "now-3h", "to": "now"},
        "templating": {"list": choices},
        "panels": [panel_json(number, *placed) for number, placed in enumerate(zip(panels, places(panels), strict=True))],
    }


def write(folder: Path) -> None:
    """Writes one file for each board."""
    for uid, (title, panels) in BOARDS.items():
        (folder / f"{uid}.json").write_text(json.dumps(board_json(uid, title, panels), indent=1) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 2 or not Path(sys.argv[1]).is_dir():
        sys.exit("usage: boards.py DIR")
    write(Path(sys.argv[1]))
