# Alert rules for `flowstone mirror run`: add this file to Prometheus' `rule_files`. The job must be named "flowstone-mirror".
groups:
  - name: flowstone-mirror
    rules:
      - alert: FlowstoneMirrorDown
        expr: up{job="flowstone-mirror"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The mirror on {{ $labels.instance }} is unreachable"
          action: "See `systemctl status flowstone-mirror` and `journalctl -u flowstone-mirror`."
      - alert: FlowstoneMirrorInactive
        expr: max by (source, target) (flowstone_mirror_active) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No process copies from {{ $labels.source }} to {{ $labels.target }}"
          action: "The mirror's log says which cluster cannot be reached, or which right is missing."
      - alert: FlowstoneMirrorLag
        expr: max by (source, target, topic) (flowstone_mirror_lag_seconds) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.topic }} in {{ $labels.target }} is {{ $value | humanizeDuration }} behind"
          action: "Check the link. `flowstone mirror status` shows each partition."
      - alert: FlowstoneMirrorRetentionNear
        # Half of retention.ms has passed.
        expr: min by (source, target, topic) (flowstone_mirror_retention_left_seconds < flowstone_mirror_lag_seconds)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "In {{ $value | humanizeDuration }}, {{ $labels.source }} deletes records of {{ $labels.topic }} that are not copied"
          action: "Raise retention.ms of the topic until the mirror has caught up."
      - alert: FlowstoneMirrorPartitionStopped
        expr: sum by (source, target, topic) (flowstone_mirror_stopped) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.topic }} are not copied to {{ $labels.target }}"
          action: "The mirror's log names the offset and the cause."
      - alert: FlowstoneMirrorRecordsDropped
        # The second part finds records that were dropped before the first scrape.
        expr: >-
          sum by (source, target, topic) (increase(flowstone_mirror_dropped_records_total[15m]) > 0
          or (flowstone_mirror_dropped_records_total unless flowstone_mirror_dropped_records_total offset 15m)) > 0
        labels: {severity: warning}
        annotations:
          summary: "A field rule drops records of {{ $labels.topic }}, so {{ $labels.target }} lacks them"
          action: "The mirror's log names an offset and the cause."
      - alert: FlowstoneMirrorTopicRefused
        expr: max by (source, target) (flowstone_mirror_refused_topics) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} topics, or their configs, are not copied to {{ $labels.target }}"
          action: "The mirror's log names the topics and the cause."
      - alert: FlowstoneMirrorGroupOffsetsOld
        expr: max by (source, target) (flowstone_mirror_group_offsets_age_seconds) > 900
        labels: {severity: warning}
        annotations:
          summary: "Group offsets were last copied to {{ $labels.target }} {{ $value | humanizeDuration }} ago"
          action: "After a failover, consumers would read these records again. The mirror's log says why."
