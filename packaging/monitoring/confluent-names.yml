# Recording rules for Confluent's Grafana boards (jmx-monitoring-stacks): add this file to `rule_files` if you use them.
# The job that scrapes the nodes must be named "flowstone", and its targets need the label `env`.
#
# The boards select job="kafka-broker" or job="kafka-controller", so each series is recorded in the job of its node's role.
# Names that end in "persec" are counts, as in Confluent's exporter: the boards take their rates.
# The copies have no label `namespace`: Strimzi's boards select by it, and would count them a second time.
groups:
  - name: confluent-names
    rules:
      # One series for each node with the role. Only brokers have a broker's copy of the metadata log.
      - record: flowstone:broker
        expr: group by (instance) (kafka_server_brokermetadatametrics_last_applied_record_offset{job="flowstone"})
      - record: flowstone:controller
        expr: group by (instance) (kafka_server_raftmetrics_current_state{job="flowstone", current_state!~".*observer"})

      # Traffic. The totals without a topic are left out: the boards add up the topics.
      - record: kafka_server_brokertopicmetrics_messagesinpersec
        expr: kafka_server_brokertopicmetrics_messagesin_total{job="flowstone", topic!=""} and on (instance) flowstone:broker
        labels: &broker {job: kafka-broker, namespace: ""}
      - record: kafka_server_brokertopicmetrics_bytesinpersec
        expr: kafka_server_brokertopicmetrics_bytesin_total{job="flowstone", topic!=""} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_brokertopicmetrics_bytesoutpersec
        expr: kafka_server_brokertopicmetrics_bytesout_total{job="flowstone", topic!=""} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_brokertopicmetrics_totalproducerequestspersec
        expr: kafka_server_brokertopicmetrics_totalproducerequests_total{job="flowstone", topic!=""} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_brokertopicmetrics_totalfetchrequestspersec
        expr: kafka_server_brokertopicmetrics_totalfetchrequests_total{job="flowstone", topic!=""} and on (instance) flowstone:broker
        labels: *broker

      # Requests and connections.
      - record: kafka_network_requestmetrics_requestspersec
        expr: kafka_network_requestmetrics_requests_total{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_requestmetrics_errorspersec
        expr: kafka_network_requestmetrics_errors_total{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_requestmetrics_totaltimems
        expr: kafka_network_requestmetrics_totaltimems{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_requestmetrics_requestqueuetimems
        expr: kafka_network_requestmetrics_requestqueuetimems{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_requestmetrics_localtimems
        expr: kafka_network_requestmetrics_localtimems{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_requestmetrics_remotetimems
        expr: kafka_network_requestmetrics_remotetimems{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_requestmetrics_responsequeuetimems
        expr: kafka_network_requestmetrics_responsequeuetimems{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_requestmetrics_responsesendtimems
        expr: kafka_network_requestmetrics_responsesendtimems{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_socketservermetrics_connection_count
        expr: kafka_server_socket_server_metrics_connection_count{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_network_socketserver_networkprocessoravgidlepercent
        expr: kafka_network_socketserver_networkprocessoravgidle_percent{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_oneminuterate
        expr: kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker

      # Partitions and their logs.
      - record: kafka_server_replicamanager_leadercount
        expr: kafka_server_replicamanager_leadercount{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_replicamanager_partitioncount
        expr: kafka_server_replicamanager_partitioncount{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_replicamanager_underreplicatedpartitions
        expr: kafka_server_replicamanager_underreplicatedpartitions{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_replicamanager_isrshrinkspersec
        expr: kafka_server_replicamanager_isrshrinks_total{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_replicamanager_isrexpandspersec
        expr: kafka_server_replicamanager_isrexpands_total{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_replicafetchermanager_maxlag
        expr: >-
          label_replace(kafka_server_replicafetchermanager_maxlag{job="flowstone"}, "clientid", "$1", "clientId", "(.*)")
          and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_cluster_partition_underminisr
        expr: kafka_cluster_partition_underminisr{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_log_log_size
        expr: kafka_log_log_size{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_log_log_logstartoffset
        expr: kafka_log_log_logstartoffset{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_log_log_logendoffset
        expr: kafka_log_log_logendoffset{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker

      # The boards look for this one among the brokers. The active controller serves it, whether it is a broker or not.
      - record: kafka_controller_kafkacontroller_offlinepartitionscount
        expr: kafka_controller_kafkacontroller_offlinepartitionscount{job="flowstone"}
        labels: *broker

      # Groups and quotas.
      - record: kafka_coordinator_group_groupmetadatamanager_numgroups
        expr: kafka_coordinator_group_groupmetadatamanager_numgroups{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_coordinator_group_groupmetadatamanager_numgroupsempty
        expr: kafka_coordinator_group_groupmetadatamanager_numgroupsempty{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_produce_byte_rate
        expr: >-
          label_replace(kafka_server_quota_byte_rate{job="flowstone", resource="Produce"}, "client_id", "$1", "clientId", "(.*)")
          and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_fetch_byte_rate
        expr: >-
          label_replace(kafka_server_quota_byte_rate{job="flowstone", resource="Fetch"}, "client_id", "$1", "clientId", "(.*)")
          and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_request_request_time
        expr: >-
          label_replace(kafka_server_quota_request_time{job="flowstone", resource="Request"}, "client_id", "$1", "clientId", "(.*)")
          and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_produce_throttle_time
        expr: >-
          label_replace(kafka_server_quota_throttle_time{job="flowstone", resource="Produce"}, "client_id", "$1", "clientId", "(.*)")
          and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_fetch_throttle_time
        expr: >-
          label_replace(kafka_server_quota_throttle_time{job="flowstone", resource="Fetch"}, "client_id", "$1", "clientId", "(.*)")
          and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_request_throttle_time
        expr: >-
          label_replace(kafka_server_quota_throttle_time{job="flowstone", resource="Request"}, "client_id", "$1", "clientId", "(.*)")
          and on (instance) flowstone:broker
        labels: *broker

      # The process.
      - record: kafka_server_kafkaserver_linux_disk_read_bytes
        expr: kafka_server_kafkaserver_linux_disk_read_bytes{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: kafka_server_kafkaserver_linux_disk_write_bytes
        expr: kafka_server_kafkaserver_linux_disk_write_bytes{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: process_cpu_seconds_total
        expr: process_cpu_seconds_total{job="flowstone"} and on (instance) flowstone:broker
        labels: *broker
      - record: process_cpu_seconds_total
        expr: process_cpu_seconds_total{job="flowstone"} and on (instance) flowstone:controller
        labels: &controller {job: kafka-controller, namespace: ""}

      # Controllers and their quorum.
      - record: kafka_controller_kafkacontroller_activecontrollercount
        expr: kafka_controller_kafkacontroller_activecontrollercount{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_controller_kafkacontroller_activebrokercount
        expr: kafka_controller_kafkacontroller_activebrokercount{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_controller_kafkacontroller_fencedbrokercount
        expr: kafka_controller_kafkacontroller_fencedbrokercount{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_controller_kafkacontroller_globaltopiccount
        expr: kafka_controller_kafkacontroller_globaltopiccount{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_controller_kafkacontroller_globalpartitioncount
        expr: kafka_controller_kafkacontroller_globalpartitioncount{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_controller_kafkacontroller_metadataerrorcount
        expr: kafka_controller_kafkacontroller_metadataerrorcount{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_controller_kafkacontroller_lastappliedrecordlagms
        expr: kafka_controller_kafkacontroller_lastappliedrecordlagms{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_controller_controllerstats_uncleanleaderelectionspersec
        expr: kafka_controller_controllerstats_uncleanleaderelections_total{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_server_raft_metrics_current_leader
        expr: kafka_server_raftmetrics_current_leader{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_server_raft_metrics_current_epoch
        expr: kafka_server_raftmetrics_current_epoch{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_server_raft_metrics_high_watermark
        expr: kafka_server_raftmetrics_high_watermark{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_server_raft_metrics_election_latency_max
        expr: kafka_server_raftmetrics_election_latency_max{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_server_raft_metrics_commit_latency_avg
        expr: kafka_server_raftmetrics_commit_latency_avg{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_server_raft_metrics_append_records_rate
        expr: kafka_server_raftmetrics_append_records_rate{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller
      - record: kafka_server_raft_metrics_fetch_records_rate
        expr: kafka_server_raftmetrics_fetch_records_rate{job="flowstone"} and on (instance) flowstone:controller
        labels: *controller

      # The boards add this one up, so only the active controller's is recorded.
      - record: kafka_controller_kafkacontroller_preferredreplicaimbalancecount
        expr: >-
          kafka_controller_kafkacontroller_preferredreplicaimbalancecount{job="flowstone"}
          and on (instance) kafka_controller_kafkacontroller_activecontrollercount{job="flowstone"} == 1
        labels: *controller
