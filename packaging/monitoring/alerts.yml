# Alert rules for Prometheus: add this file to `rule_files`. The job that scrapes the nodes must be named "flowstone".
# Nodes of several clusters may be in it: what concerns a whole cluster is told once for each.
groups:
  - name: flowstone
    rules:
      - alert: FlowstoneNodeDown
        expr: up{job="flowstone"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          action: "See `systemctl status flowstone` and `journalctl -u flowstone` on the node."
      - alert: FlowstoneNotScraped
        expr: absent(up{job="flowstone"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no job named flowstone, so no other Flowstone alert can fire"
          action: "Name the job that scrapes the nodes flowstone."
      - alert: FlowstoneNodeRestarts
        # systemd starts a node again before FlowstoneNodeDown fires.
        expr: changes(process_start_time_seconds{job="flowstone"}[15m]) > 2
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes"
          action: "`journalctl -u flowstone` on the node says why it ends. `journalctl -k` shows whether the kernel has killed it."
      - alert: FlowstoneNoActiveController
        # Only voters know: they lead, or hear from who does. The active controller itself may be in another job.
        expr: >-
          max by (cluster_id) (kafka_server_raftmetrics_current_state{job="flowstone", current_state!~".*observer"}
          * on (instance) group_left (cluster_id) flowstone_cluster_info{job="flowstone"})
          unless max by (cluster_id) (kafka_server_raftmetrics_current_state{job="flowstone", current_state=~"leader|follower"}
          * on (instance) group_left (cluster_id) flowstone_cluster_info{job="flowstone"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster {{ $labels.cluster_id }} has no active controller"
          action: "Topics cannot be created or changed. See `flowstone cluster quorum`, and the logs of the controllers."
      - alert: FlowstoneVoterBehind
        # An idle cluster writes two records a second.
        expr: flowstone_quorum_replica_lag_records{job="flowstone", role="voter"} > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Controller {{ $labels.replica }} lacks {{ $value }} records of the metadata log"
          action: "The controller is down or slow, and the next failure may stop the cluster. See `flowstone cluster quorum` and the controller's log."
      - alert: FlowstoneMetadataErrors
        expr: kafka_controller_kafkacontroller_metadataerrorcount{job="flowstone"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not read, apply or store metadata"
          action: "The node's log names the record, the dynamic config or the snapshot. The alert ends when the node restarts without the error."
      - alert: FlowstoneBrokerFenced
        expr: >-
          max by (cluster_id) (kafka_controller_kafkacontroller_fencedbrokercount{job="flowstone"}
          * on (instance) group_left (cluster_id) flowstone_cluster_info{job="flowstone"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} brokers of the cluster {{ $labels.cluster_id }} are fenced"
          action: "See `flowstone cluster brokers`."
      - alert: FlowstoneOfflinePartitions
        # Only the active controller serves Kafka's metric for this. It may be in another job, or there may be none.
        expr: >-
          max by (cluster_id) (flowstone_cluster_offline_partitions{job="flowstone"}
          * on (instance) group_left (cluster_id) flowstone_cluster_info{job="flowstone"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of the cluster {{ $labels.cluster_id }} have no leader: they can neither be written nor read"
          action: "Bring back the brokers or disks that hold them. `flowstone topics describe --under-replicated` names the partitions."
      - alert: FlowstoneOfflineLogDirectory
        expr: kafka_log_logmanager_logdirectoryoffline{job="flowstone"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has an offline log directory: {{ $labels.logDirectory }}"
          action: "The node's log says which write failed. Repair or replace the disk, then restart the node."
      - alert: FlowstoneOfflineReplicas
        # While a node starts, its logs open one after another.
        expr: >-
          kafka_server_replicamanager_offlinereplicacount{job="flowstone"} > 0
          and on (instance) kafka_server_kafkaserver_brokerstate{job="flowstone"} == 3
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write {{ $value }} of its partitions"
          action: "Their disk is full or failed, their files are damaged, or the metadata is older than their logs: the node's log says which."
      - alert: FlowstoneDamagedSegment
        expr: flowstone_log_damaged_segments{job="flowstone"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read some records of {{ $labels.topic }}-{{ $labels.partition }}"
          action: "The broker has not repaired the segment from another replica, and has dropped nothing. `flowstone cluster health` names the file and the reason. See docs/repair.md."
      - alert: FlowstoneUncleanablePartitions
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count{job="flowstone"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot compact {{ $value }} partitions in {{ $labels.logDirectory }}"
          action: "They grow until their damaged files are replaced. The node's log names the partition and the offset."
      - alert: FlowstoneHangingTransaction
        expr: kafka_server_replicamanager_partitionswithlatetransactionscount{job="flowstone"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} have a transaction that is open for too long"
          action: "Their read_committed consumers wait, and compaction stops. `flowstone transactions list --hanging` finds the transaction, and `flowstone transactions abort` ends it."
      - alert: FlowstoneDeadLettersDropped
        # A group's series may begin with its first drop, which increase() does not count.
        expr: >-
          increase(flowstone_share_dead_letters_dropped_total{job="flowstone"}[10m]) > 0
          or (flowstone_share_dead_letters_dropped_total{job="flowstone"} > 0 unless flowstone_share_dead_letters_dropped_total{job="flowstone"} offset 10m)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has archived records of the share group {{ $labels.group }} without their dead letters"
          action: "The node's log has the cause and the offsets. Correct the dead-letter topic, and read these records from their own topic before its retention deletes them."
      - alert: FlowstoneCoordinatorMemory
        expr: flowstone_coordinator_memory_bytes{job="flowstone"} / flowstone_coordinator_memory_limit_bytes{job="flowstone"} > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} of {{ $labels.instance }} take more than half of their memory"
          action: "From two thirds on, the largest users cannot grow, and a failover adds more. Delete unused groups, lower transactional.id.expiration.ms, or raise flowstone.memory.groups.percent, flowstone.memory.transactions.percent or flowstone.memory.bytes."
      - alert: FlowstoneUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions{job="flowstone"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} have replicas that are not in sync"
          action: "A broker is down or slow. `flowstone topics describe --under-replicated` shows which replicas are missing."
      - alert: FlowstoneUnderMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount{job="flowstone"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} refuse producers with acks=all"
          action: "Fewer replicas are in sync than min.insync.replicas. Start the brokers that are down."
      - alert: FlowstoneOneRack
        expr: flowstone_one_rack_partitions{job="flowstone"} > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} are in sync in one rack only"
          action: "Their newest records are lost if that rack fails. Bring back the brokers of the other racks, or the link to them. `flowstone doctor` names the partitions."
      - alert: FlowstoneEarlyIsrShrinks
        expr: increase(flowstone_silent_follower_removals_total{job="flowstone"}[5m]) + increase(flowstone_slow_disk_removals_total{job="flowstone"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has taken silent followers, or its replicas on a slow disk, out of ISRs"
          action: "Producers go on, with one copy less until the replicas return. `flowstone doctor` names the broker or the disk."
      - alert: FlowstoneLeaderImbalance
        # While a broker is fenced, other replicas must lead.
        expr: >-
          max by (cluster_id) ((kafka_controller_kafkacontroller_preferredreplicaimbalancecount{job="flowstone"}
          / kafka_controller_kafkacontroller_globalpartitioncount{job="flowstone"}
          unless kafka_controller_kafkacontroller_fencedbrokercount{job="flowstone"} > 0)
          * on (instance) group_left (cluster_id) flowstone_cluster_info{job="flowstone"}) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the partitions of the cluster {{ $labels.cluster_id }} are not led by their preferred replica"
          action: "Some brokers carry more load than the others. `flowstone partitions elect` elects the preferred leaders."
      - alert: FlowstoneUncleanLeaderElection
        # A controller that has just started may have elected one before it was first read.
        expr: >-
          increase(kafka_controller_controllerstats_uncleanleaderelections_total{job="flowstone"}[10m]) > 0
          or kafka_controller_controllerstats_uncleanleaderelections_total{job="flowstone"} > 0
          unless kafka_controller_controllerstats_uncleanleaderelections_total{job="flowstone"} offset 10m
        labels: {severity: critical}
        annotations:
          summary: "An unclean leader election took place: records may be lost"
          action: "The controller's log names the partitions. Compare them with what producers sent."
      - alert: FlowstoneDiskFilling
        expr: 1 - flowstone_dir_usable_bytes{job="flowstone"} / flowstone_dir_size_bytes{job="flowstone"} > 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.dir }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          action: "Shorten the retention of large topics (`flowstone cluster log-dirs` shows them), or add a disk."
      - alert: FlowstoneDiskAlmostFull
        expr: 1 - flowstone_dir_usable_bytes{job="flowstone"} / flowstone_dir_size_bytes{job="flowstone"} > 0.92
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.dir }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full: producers are refused soon"
          action: "Shorten the retention of large topics now."
      - alert: FlowstoneConsumerLag
        # Without `instance`, so that the time goes on when the group gets another coordinator.
        expr: >-
          max by (cluster_id, consumergroup, topic) ((kafka_consumergroup_lag_sum{job="flowstone"} > 10000
          unless delta(kafka_consumergroup_lag_sum{job="flowstone"}[15m]) <= 0)
          * on (instance) group_left (cluster_id) flowstone_cluster_info{job="flowstone"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} is {{ $value }} records behind in {{ $labels.topic }}, and falls further behind"
          action: "See `flowstone groups describe`. Add consumers, or find out why they are slow."
      - alert: FlowstoneConsumersStopped
        # A group that commits without joining has no members either. With members, a constant lag may be a transaction marker.
        expr: >-
          kafka_consumergroup_lag_sum{job="flowstone", consumergroup!~"console-consumer-.*"} > 0
          and changes(kafka_consumergroup_current_offset_sum{job="flowstone"}[5m]) == 0
          and (delta(kafka_consumergroup_lag_sum{job="flowstone"}[10m]) > 0
          or kafka_consumergroup_lag_sum{job="flowstone"} and on (instance, consumergroup) kafka_consumergroup_members{job="flowstone"} == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} commits no offsets, and {{ $value }} records wait in {{ $labels.topic }}"
          action: "`flowstone groups describe` shows whether it has consumers. Start or restart them. If nobody needs the group, `flowstone groups delete` removes it."
      - alert: FlowstoneProduceFails
        expr: rate(kafka_server_brokertopicmetrics_failedproducerequests_total{job="flowstone", topic!=""}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses batches for {{ $labels.topic }}"
          action: "kafka_network_requestmetrics_errors_total names the error codes."
      - alert: FlowstoneBatchesRefused
        # One burst is enough: a producer does not send such a batch again.
        expr: increase(kafka_server_brokertopicmetrics_bytesrejected_total{job="flowstone", topic!=""}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused batches for {{ $labels.topic }} as invalid or too large"
          action: "These records were not written. `flowstone doctor` and the node's log name the client and the error."
      - alert: FlowstoneLoginsFail
        expr: >-
          sum by (instance, listener)
          (rate(kafka_server_socket_server_metrics_failed_authentication_total{job="flowstone"}[5m])) * 60 > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} authentications a minute fail on the listener {{ $labels.listener }} of {{ $labels.instance }}"
          action: "The node's log has their addresses and the reasons: a wrong or old password, an expired certificate, or an attempt to guess passwords."
      - alert: FlowstoneDenials
        expr: rate(flowstone_authorization_denials_total{job="flowstone"}[5m]) * 60 > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} denies {{ $value | humanize }} operations a minute"
          action: "The node's log says who is denied what. Add the missing ACL, or find out why the client tries."
      - alert: FlowstoneAuditIncomplete
        expr: >-
          increase(flowstone_audit_lost_total{job="flowstone"}[10m]) > 0
          or increase(flowstone_audit_failures_total{job="flowstone"}[10m]) > 0
          or increase(flowstone_audit_topic_dropped_total{job="flowstone"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log, or events are missing in it"
          action: "Check the disk of flowstone.audit.dir. The audit log says how many events were lost, and since when. The node's log says why lines did not reach flowstone.audit.topic."
      - alert: FlowstoneSlowDisk
        expr: rate(flowstone_commit_seconds_total{job="flowstone"}[5m]) / rate(flowstone_commit_groups_total{job="flowstone"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A disk flush on {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          action: "Producers wait for each flush. Look for errors and wear with `nvme smart-log`, and see `flowstone host check`."
      - alert: FlowstoneDiskHangs
        # FlowstoneSlowDisk counts only commits that end.
        expr: max without (shard) (flowstone_commit_running_seconds{job="flowstone"}) > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A disk flush on {{ $labels.instance }} has been running for {{ $value | humanizeDuration }}"
          action: "Producers get no response for the partitions that could not leave the disk. `journalctl -k` may name the disk. Stop the node, so that other replicas lead."
      - alert: FlowstoneTieredStoreFails
        expr: max_over_time(flowstone_tiered_store_failing{job="flowstone"}[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the store of tiered storage, or the store does not match a log"
          action: "`flowstone tiered status` has the reason and the remedy. Tiered topics grow on the disks, and a partition may refuse records or lack remote ones."
      - alert: FlowstoneTieredReadsFail
        expr: increase(kafka_server_brokertopicmetrics_remotefetcherrors_total{job="flowstone", topic!=""}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read remote records of {{ $labels.topic }}"
          action: "Consumers wait for them. `flowstone tiered verify` finds missing objects, damaged objects and missing key pairs."
      - alert: FlowstoneTieredUploadLag
        # A busy topic always has some lag. This is more than the uploads of ten minutes.
        expr: >-
          kafka_server_brokertopicmetrics_remotecopylagbytes{job="flowstone", topic!=""}
          > increase(kafka_server_brokertopicmetrics_remotecopybytes_total{job="flowstone"}[10m])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize1024 }}B of {{ $labels.topic }} on {{ $labels.instance }} wait for their upload"
          action: "They stay on the disks. See `flowstone tiered status` and remote.log.manager.copy.max.bytes.per.second."
      - alert: FlowstoneOpenFiles
        expr: process_open_fds{job="flowstone"} / (process_max_fds{job="flowstone"} > 0) > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit of open files"
          action: "Raise LimitNOFILE of the service, or find clients that open too many connections."
      - alert: FlowstoneCertificateRenewalFailed
        expr: flowstone_certificate_renewal_failed{job="flowstone"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the new keystore or truststore of the listener {{ $labels.listener }}"
          action: "The node keeps the old certificate, and may not start again. Its log has the reason. Correct the file or its permissions, then run `systemctl reload flowstone`."
      - alert: FlowstoneCertificateEnds
        expr: flowstone_certificate_ends_timestamp_seconds{job="flowstone"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the listener {{ $labels.listener }} on {{ $labels.instance }} expires in less than 14 days, or has expired"
          action: "Renew the certificate. Clients refuse an expired one, and if other nodes use the listener, the node cannot restart with it."
