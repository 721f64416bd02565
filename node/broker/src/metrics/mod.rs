//! The table of all metrics: name, type, labels, help text and source.
//!
//! Kafka's metrics have the names that the usual exporters give Kafka's MBeans, in lower case, so dashboards
//! and alerts work unchanged. Metrics that only Flowstone has begin with `flowstone_`.
//!
//! Each shard keeps its own counts. A scrape collects them (`scrape/`) and writes the text (`text.rs`).

mod cleaner;
pub mod ends;
mod groups;
pub mod http;
mod partitions;
mod process;
mod quorum;
mod registry;
mod scrape;
mod stages;
mod text;
mod tiered;
mod transactions;

use crate::broker::Broker;
use flowstone_base::remote_counters::RemoteWork;
use flowstone_quorum::Cause;
use flowstone_quotas::Figures;
use flowstone_runtime::{io_in_use, now, offload};
use flowstone_shard::stages::Stage;
use flowstone_share::AckType;
use flowstone_transactions::State;
use flowstone_types::{NodeId, Offset};
use scrape::{Scrape, metadata_lag_ms};
use std::rc::Rc;
use std::sync::Arc;
use text::{Family, Kind, Series};

/// A row of the table.
struct Metric {
    family: Family,
    /// Writes the metric's series from the results of a scrape.
    read: fn(&Scrape, &mut Series<'_>),
}

/// All metrics of this node, in Prometheus' text format.
pub async fn exposition(broker: &Rc<Broker>) -> String {
    let mut scrape = Scrape::gather(broker).await;
    if scrape.image.brokers.len() > 1 {
        let look = move || {
            let wanted = scrape.ends_wanted();
            (scrape, wanted)
        };
        let wanted;
        (scrape, wanted) = offload(look).await;
        scrape.ends_elsewhere = ends::ask(broker, wanted).await;
    }
    let history = Arc::clone(&broker.metrics.end_history);
    let now = now();
    // The text can be megabytes with 10 000 partitions, so it is not written on a shard.
    offload(move || {
        scrape.lag_seconds =
            scrape.lag_in_time(&mut history.lock().expect("a panic ends the process"), now);
        render(&scrape)
    })
    .await
}

fn render(scrape: &Scrape) -> String {
    let mut text = String::new();
    for metric in METRICS {
        (metric.read)(scrape, &mut Series::new(&metric.family, &mut text));
    }
    text
}

/// The table in docs/reference-metrics.md: every metric, sorted by name.
pub fn metrics_table() -> String {
    let row = |Metric { family, .. }: &Metric| {
        let Family { name, kind, labels, help } = family;
        format!("| `{name}` | {} | {} | {help} |\n", kind.name(), labels.join(", "))
    };
    let mut rows: Vec<_> = METRICS.iter().map(row).collect();
    rows.sort();
    format!("| metric | type | labels | meaning |\n|---|---|---|---|\n{}", rows.concat())
}

macro_rules! metrics {
    ($( $kind:ident $name:literal [$($label:ident),*] $help:literal = $read:expr; )+) => {
        /// Every metric.
        const METRICS: &[Metric] = &[ $( Metric {
            family: Family {
                name: $name,
                kind: Kind::$kind,
                labels: &[ $( stringify!($label) ),* ],
                help: $help,
            },
            read: $read,
        } ),+ ];
    };
}

metrics! {
    // Traffic by topic. The series without a topic is the total.
    Counter "kafka_server_brokertopicmetrics_messagesin_total" [topic]
        "Records appended." = |all, out| all.traffic(out, |t| t.messages_in);
    Counter "kafka_server_brokertopicmetrics_bytesin_total" [topic]
        "Bytes of record batches appended." = |all, out| all.traffic(out, |t| t.bytes_in);
    Counter "kafka_server_brokertopicmetrics_bytesout_total" [topic]
        "Bytes of record batches sent to consumers." = |all, out| all.traffic(out, |t| t.bytes_out);
    Counter "kafka_server_brokertopicmetrics_bytesrejected_total" [topic]
        "Bytes of record batches that were refused as invalid or too large." = |all, out| all.traffic(out, |t| t.bytes_rejected);
    Counter "flowstone_topic_invalid_records_total" [topic]
        "Records that do not fit their schemas, whether they were refused or only reported." = |all, out| all.invalid_records(out);
    Counter "kafka_server_brokertopicmetrics_totalproducerequests_total" [topic]
        "Batches in produce requests." = |all, out| all.traffic(out, |t| t.produce_requests);
    Counter "kafka_server_brokertopicmetrics_failedproducerequests_total" [topic]
        "Batches that could not be appended." = |all, out| all.traffic(out, |t| t.produce_failed);
    Counter "kafka_server_brokertopicmetrics_totalfetchrequests_total" [topic]
        "Partition reads for consumer fetches." = |all, out| all.traffic(out, |t| t.fetch_requests);
    Counter "kafka_server_brokertopicmetrics_failedfetchrequests_total" [topic]
        "Partition reads for consumer fetches that failed." = |all, out| all.traffic(out, |t| t.fetch_failed);

    Counter "kafka_server_brokertopicmetrics_replicationbytesin_total" []
        "Bytes of record batches replicated from leaders." =
        |all, out| out.put(&[], all.traffic_total(|t| t.replicated_in));
    Counter "kafka_server_brokertopicmetrics_replicationbytesout_total" []
        "Bytes of record batches sent to followers." =
        |all, out| out.put(&[], all.traffic_total(|t| t.replicated_out));

    // The schema registry.
    Counter "flowstone_registry_responses_total" [status]
        "Responses of the schema registry, by HTTP status." =
        |all, out| all.registry.responses.iter().for_each(|(status, count)| out.put(&[&status.to_string()], count));
    Gauge "flowstone_registry_caught_up" []
        "Whether this broker can read _schemas to its end. Otherwise it serves only the schemas that it knows." =
        |all, out| all.registry.is_caught_up.iter().for_each(|it| out.put(&[], u8::from(*it)));
    Gauge "flowstone_registry_subjects" []
        "Subjects in the schema registry." =
        |all, out| all.registry.table.iter().for_each(|(counts, _)| out.put(&[], counts.subjects));
    Gauge "flowstone_registry_schemas" []
        "Schemas in the schema registry." =
        |all, out| all.registry.table.iter().for_each(|(counts, _)| out.put(&[], counts.schemas));
    Gauge "flowstone_registry_unreadable_records" []
        "Records of _schemas that the schema registry cannot read. `flowstone registry check` lists them." =
        |all, out| all.registry.table.iter().for_each(|(counts, _)| out.put(&[], counts.unreadable_records));
    Gauge "flowstone_registry_table_bytes" []
        "Memory of the schema registry's table. Above flowstone.registry.memory.bytes, new schemas are refused." =
        |all, out| all.registry.table.iter().for_each(|(_, bytes)| out.put(&[], bytes));
    Gauge "flowstone_registry_compiled_bytes" []
        "Memory of the schema registry's compiled schemas." =
        |all, out| all.registry.compiled_bytes.iter().for_each(|bytes| out.put(&[], bytes));

    // Tiered storage. The series without a topic is the total.
    Counter "kafka_server_brokertopicmetrics_remotecopybytes_total" [topic]
        "Bytes of segments uploaded to tiered storage." = |all, out| all.remote_count(out, RemoteWork::Copy, |it| it.bytes);
    Counter "kafka_server_brokertopicmetrics_remotecopyrequests_total" [topic]
        "Uploads of segments." = |all, out| all.remote_count(out, RemoteWork::Copy, |it| it.requests);
    Counter "kafka_server_brokertopicmetrics_remotecopyerrors_total" [topic]
        "Uploads that failed." = |all, out| all.remote_count(out, RemoteWork::Copy, |it| it.errors);
    Counter "kafka_server_brokertopicmetrics_remotefetchbytes_total" [topic]
        "Bytes read from tiered storage." = |all, out| all.remote_count(out, RemoteWork::Fetch, |it| it.bytes);
    Counter "kafka_server_brokertopicmetrics_remotefetchrequests_total" [topic]
        "Reads from tiered storage." = |all, out| all.remote_count(out, RemoteWork::Fetch, |it| it.requests);
    Counter "kafka_server_brokertopicmetrics_remotefetcherrors_total" [topic]
        "Reads from tiered storage that failed." = |all, out| all.remote_count(out, RemoteWork::Fetch, |it| it.errors);
    Counter "kafka_server_brokertopicmetrics_remotedeleterequests_total" [topic]
        "Deletions of remote segments." = |all, out| all.remote_count(out, RemoteWork::Delete, |it| it.requests);
    Counter "kafka_server_brokertopicmetrics_remotedeleteerrors_total" [topic]
        "Deletions of remote segments that failed." = |all, out| all.remote_count(out, RemoteWork::Delete, |it| it.errors);
    Counter "kafka_server_brokertopicmetrics_buildremotelogauxstaterequests_total" [topic]
        "Attempts of followers to start behind the remote segments." = |all, out| all.remote_count(out, RemoteWork::AuxState, |it| it.requests);
    Counter "kafka_server_brokertopicmetrics_buildremotelogauxstateerrors_total" [topic]
        "Failed attempts of followers to start behind the remote segments." = |all, out| all.remote_count(out, RemoteWork::AuxState, |it| it.errors);
    Gauge "kafka_server_brokertopicmetrics_remotecopylagbytes" [topic]
        "Bytes of closed segments that wait for their upload." = |all, out| all.remote_sum(out, |it| it.copy_lag_bytes);
    Gauge "kafka_server_brokertopicmetrics_remotecopylagsegments" [topic]
        "Closed segments that wait for their upload." = |all, out| all.remote_sum(out, |it| it.copy_lag_segments);
    Gauge "kafka_server_brokertopicmetrics_remotedeletelagbytes" [topic]
        "Bytes of remote segments that wait for their deletion." = |all, out| all.remote_sum(out, |it| it.delete_lag_bytes);
    Gauge "kafka_server_brokertopicmetrics_remotedeletelagsegments" [topic]
        "Remote segments that wait for their deletion." = |all, out| all.remote_sum(out, |it| it.delete_lag_segments);
    Gauge "kafka_server_brokertopicmetrics_remotelogsizebytes" [topic]
        "Bytes in tiered storage of the partitions that this broker leads." = |all, out| all.remote_sum(out, |it| it.remote_bytes);
    Gauge "kafka_server_brokertopicmetrics_remotelogmetadatacount" [topic]
        "Remote segments of the partitions that this broker leads." = |all, out| all.remote_sum(out, |it| it.remote_segments);
    Gauge "flowstone_tiered_store_failing" []
        "1 while the tiered store is down, refuses this broker, is used by a clone or does not match a log, or a replica's uploads or retention keep failing." = |all, out| all.store_flag(out, |it| !it.problem.is_empty());
    Gauge "flowstone_tiered_encrypted" []
        "1 if this broker encrypts its uploads, or asks the store to encrypt them." = |all, out| all.store_flag(out, |it| it.is_encrypted);

    // Partitions that this broker holds.
    Gauge "kafka_server_replicamanager_partitioncount" []
        "Replicas on this broker." = |all, out| out.put(&[], all.partitions().count());
    Gauge "kafka_server_replicamanager_leadercount" []
        "Partitions that this broker leads." = |all, out| out.put(&[], all.cluster().leaders);
    Gauge "kafka_server_replicamanager_underreplicatedpartitions" []
        "Partitions that this broker leads whose ISR is smaller than their replica list." =
        |all, out| out.put(&[], all.cluster().under_replicated);
    Gauge "kafka_server_replicamanager_underminisrpartitioncount" []
        "Partitions that this broker leads whose ISR is smaller than min.insync.replicas." =
        |all, out| out.put(&[], all.cluster().under_min_isr);
    Gauge "kafka_server_replicamanager_atminisrpartitioncount" []
        "Partitions that this broker leads whose ISR size equals min.insync.replicas." =
        |all, out| out.put(&[], all.cluster().at_min_isr);
    Gauge "kafka_cluster_partition_underminisr" [topic, partition]
        "1 if this broker leads the partition and its ISR is smaller than min.insync.replicas." =
        |all, out| all.by_partition(out, |in_sync, min| in_sync < min);
    Gauge "kafka_cluster_partition_atminisr" [topic, partition]
        "1 if this broker leads the partition and its ISR size equals min.insync.replicas." =
        |all, out| all.by_partition(out, |in_sync, min| in_sync == min);
    Gauge "kafka_cluster_partition_replicascount" [topic, partition]
        "Replicas of a partition that this broker leads; 0 on a follower." = |all, out| all.replica_counts(out);
    Gauge "kafka_server_replicamanager_offlinereplicacount" []
        "Replicas assigned to this broker that cannot be written: their disk failed or is full, or their log is newer than the metadata." =
        |all, out| out.put(&[], all.offline_replicas());

    Gauge "flowstone_one_rack_partitions" []
        "Partitions that this broker leads whose replicas are in several racks, and whose ISR is in one." =
        |all, out| out.put(&[], all.cluster().in_one_rack);
    Gauge "flowstone_cut_off_partitions" []
        "Partitions whose clients this broker sends away, because it hears neither the controller nor an in-sync follower." =
        |all, out| out.put(&[], all.sum(|shard| shard.cut_off));
    Counter "flowstone_silent_follower_removals_total" []
        "Requests of this broker to remove a follower from an ISR, because it was unresponsive for flowstone.silence.ms." =
        |all, out| out.put(&[], all.sum(|shard| shard.silent_removals));
    Counter "flowstone_slow_disk_removals_total" []
        "Replicas of this broker that have left their ISR, because their disk was slow for flowstone.silence.ms." =
        |all, out| out.put(&[], all.sum(|shard| shard.slow_removals));
    Gauge "flowstone_log_directory_slow" [logDirectory]
        "1 while a log directory counts as slow. Its replicas stay out of the ISRs that can do without them." =
        |all, out| all.node.dirs.iter().for_each(|dir| out.put(&[&dir.path().display().to_string()], u8::from(dir.is_slow())));
    Counter "kafka_server_replicamanager_isrshrinks_total" []
        "ISR shrinks of partitions that this broker leads." =
        |all, out| out.put(&[], all.sum(|shard| shard.isr_shrinks));
    Counter "kafka_server_replicamanager_isrexpands_total" []
        "ISR expansions of partitions that this broker leads." =
        |all, out| out.put(&[], all.sum(|shard| shard.isr_expands));
    Counter "kafka_server_replicamanager_failedisrupdates_total" []
        "ISR changes that the controller refused." =
        |all, out| out.put(&[], all.sum(|shard| shard.isr_refused));
    Gauge "kafka_server_replicafetchermanager_maxlag" [clientId]
        "Largest lag of a follower replica on this broker, in records." =
        |all, out| out.put(&["Replica"], all.partitions().filter_map(|log| log.lag).max().unwrap_or(0));
    Gauge "kafka_server_fetcherlagmetrics_consumerlag" [topic, partition]
        "Lag of a follower replica on this broker, in records." = |all, out| all.lags(out);

    // The cluster, as the controller sees it.
    Gauge "kafka_controller_kafkacontroller_activecontrollercount" []
        "Whether this node is the active controller." =
        |all, out| out.put(&[], u8::from(all.quorum.is_some()));
    Gauge "kafka_controller_kafkacontroller_activebrokercount" []
        "Registered brokers that are not fenced." = |all, out| out.put(&[], all.cluster().active_brokers);
    Gauge "kafka_controller_kafkacontroller_fencedbrokercount" []
        "Registered brokers that are fenced." = |all, out| out.put(&[], all.cluster().fenced_brokers);
    Gauge "kafka_controller_kafkacontroller_globaltopiccount" []
        "Topics of the cluster." = |all, out| out.put(&[], all.image.topics.len());
    Gauge "kafka_controller_kafkacontroller_globalpartitioncount" []
        "Partitions of the cluster." = |all, out| out.put(&[], all.cluster().partitions);
    Gauge "kafka_controller_kafkacontroller_offlinepartitionscount" []
        "Partitions of the cluster without a leader; only the active controller reports it, because dashboards sum it." =
        |all, out| all.of_active_controller(out, all.cluster().leaderless);
    Gauge "kafka_controller_kafkacontroller_preferredreplicaimbalancecount" []
        "Partitions whose leader is not the preferred replica." =
        |all, out| out.put(&[], all.cluster().imbalanced);
    Counter "kafka_controller_controllerstats_uncleanleaderelections_total" []
        "Unclean leader elections by this controller: records may be lost." =
        |all, out| out.put(&[], all.raft.as_ref().map_or(0, |raft| raft.changes.of(Cause::UncleanElection)));
    Gauge "kafka_controller_kafkacontroller_lastappliedrecordoffset" []
        "Offset of the last metadata record that this node has applied." =
        |all, out| out.put(&[], all.image_offset.0 - 1);

    Gauge "kafka_controller_kafkacontroller_lastcommittedrecordoffset" []
        "Offset of the last metadata record that this node knows to be committed." =
        |all, out| out.put(&[], all.committed.0 - 1);
    Gauge "kafka_controller_kafkacontroller_lastappliedrecordtimestamp" []
        "When the last metadata record that this node has applied was written, in milliseconds since 1970." =
        |all, out| all.raft(out, |raft| raft.applied_at.0);
    Gauge "kafka_controller_kafkacontroller_lastappliedrecordlagms" []
        "Age of the last metadata record that this node has applied, in milliseconds; 0 on the active controller." =
        |all, out| all.raft(out, metadata_lag_ms);
    Gauge "kafka_controller_kafkacontroller_newactivecontrollerscount" []
        "Changes of the active controller that this node has seen." =
        |all, out| all.raft(out, |raft| raft.controllers_seen);
    Gauge "kafka_controller_kafkacontroller_metadataerrorcount" []
        "Metadata records that this node could not read or apply, and snapshots that it could not write." =
        |all, out| all.raft(out, |raft| raft.errors + all.metadata_problems);

    Counter "flowstone_brokers_timed_out_total" []
        "Brokers that this controller fenced because their heartbeats timed out." =
        |all, out| all.raft(out, |raft| raft.timed_out_brokers);
    Counter "flowstone_metadata_changes_total" [cause]
        "Metadata records that this node has written as the active controller: elections, registrations, fencings, and so on." =
        |all, out| for (raft, cause) in all.raft.iter().flat_map(|raft| Cause::ALL.map(|cause| (raft, cause))) {
            out.put(&[cause.name()], raft.changes.of(cause));
        };

    // The broker's copy of the metadata log.
    Gauge "kafka_server_brokermetadatametrics_last_applied_record_offset" []
        "Offset of the last metadata record that this broker has applied." =
        |all, out| all.of_broker(out, |_| all.image_offset.0 - 1);
    Gauge "kafka_server_brokermetadatametrics_last_applied_record_timestamp" []
        "When the last metadata record that this broker has applied was written, in milliseconds since 1970." =
        |all, out| all.of_broker(out, |raft| raft.applied_at.0);
    Gauge "kafka_server_brokermetadatametrics_last_applied_record_lag_ms" []
        "Age of the last metadata record that this broker has applied, in milliseconds; 0 on the active controller." =
        |all, out| all.of_broker(out, metadata_lag_ms);
    Counter "kafka_server_brokermetadatametrics_metadata_load_error_count" []
        "Failures to read the metadata log, or to write a snapshot of it." =
        |all, out| all.of_broker(out, |raft| raft.errors);
    Counter "kafka_server_brokermetadatametrics_metadata_apply_error_count" []
        "Dynamic broker configs that this broker could not apply." =
        |all, out| all.of_broker(out, |_| all.metadata_problems);

    // The metadata quorum.
    Gauge "kafka_server_raftmetrics_current_state" [current_state]
        "This node's state in the metadata quorum, as a label; always 1." =
        |all, out| if let Some(raft) = &all.raft { out.put(&[raft.state], 1) };
    Gauge "kafka_server_raftmetrics_current_leader" []
        "The quorum's leader; -1 if this node knows none." =
        |all, out| all.raft(out, |raft| raft.leader.unwrap_or(NodeId::NONE).0);
    Gauge "kafka_server_raftmetrics_current_vote" []
        "The voter that has this node's vote in the current epoch; -1 if none has." =
        |all, out| all.raft(out, |raft| raft.vote.map_or(NodeId::NONE, |vote| vote.id).0);
    Gauge "kafka_server_raftmetrics_current_epoch" []
        "The quorum's epoch." = |all, out| all.raft(out, |raft| raft.epoch.0);
    Gauge "kafka_server_raftmetrics_high_watermark" []
        "Offset below which metadata records are committed; -1 if this node does not know it." =
        |all, out| all.raft(out, |raft| raft.high_watermark.unwrap_or(Offset(-1)).0);
    Gauge "kafka_server_raftmetrics_log_end_offset" []
        "End offset of this node's metadata log." = |all, out| all.raft(out, |raft| raft.log_end.0);
    Gauge "kafka_server_raftmetrics_log_end_epoch" []
        "Epoch of the last batch in this node's metadata log." =
        |all, out| all.raft(out, |raft| raft.log_end_epoch.0);
    Gauge "kafka_server_raftmetrics_commit_latency_avg" []
        "Average commit latency of this controller's metadata changes over the last minute, in milliseconds." =
        |all, out| all.raft(out, |raft| raft.commits.average());
    Gauge "kafka_server_raftmetrics_commit_latency_max" []
        "Longest commit latency of this controller's metadata changes over the last minute, in milliseconds." =
        |all, out| all.raft(out, |raft| raft.commits.max());
    Gauge "kafka_server_raftmetrics_election_latency_avg" []
        "Average time that this node knew no leader, in milliseconds, over the last minute." =
        |all, out| all.raft(out, |raft| raft.elections.average());
    Gauge "kafka_server_raftmetrics_election_latency_max" []
        "Longest time that this node knew no leader over the last minute, in milliseconds." =
        |all, out| all.raft(out, |raft| raft.elections.max());
    Gauge "kafka_server_raftmetrics_append_records_rate" []
        "Metadata records per second that this node appended as the leader." =
        |all, out| all.raft(out, |raft| raft.appended.rate());
    Gauge "kafka_server_raftmetrics_fetch_records_rate" []
        "Metadata records per second that this node fetched from the leader." =
        |all, out| all.raft(out, |raft| raft.fetched.rate());
    Gauge "kafka_server_raftmetrics_number_of_voters" []
        "Voters of the quorum." = |all, out| all.raft(out, |raft| raft.voters);
    Gauge "kafka_server_raftmetrics_number_of_observers" []
        "Observers of the quorum; only the leader reports it." =
        |all, out| out.put(&[], all.quorum.as_ref().map_or(0, |quorum| quorum.observers.len()));
    Gauge "flowstone_quorum_replica_lag_records" [replica, directory, role]
        "Lag of a voter or an observer, in metadata records; only the leader reports it." =
        |all, out| all.quorum.iter().for_each(|quorum| quorum::lags(quorum, out));

    // Requests and connections.
    Counter "kafka_network_requestmetrics_requests_total" [request, version]
        "Requests answered." = |all, out| all.requests_by_version(out);
    Counter "kafka_network_requestmetrics_errors_total" [request, error]
        "Error codes in responses. Responses to other nodes on a controller listener count with their top-level code only." = |all, out| all.requests_by_error(out);
    Summary "kafka_network_requestmetrics_totaltimems" [request]
        "Milliseconds of a request in all stages but the send; quantiles of the last one to two minutes." =
        |all, out| all.request_times(out);
    Summary "kafka_network_requestmetrics_requestqueuetimems" [request]
        "Milliseconds that a Produce or a Fetch waited in its socket for a busy or stopped shard; less than 20 count as 0." =
        |all, out| all.stage_times(out, Stage::RequestQueue);
    Summary "kafka_network_requestmetrics_localtimems" [request]
        "Milliseconds until the batches of a Produce were durable on the leader, or in which a Fetch read its partitions." =
        |all, out| all.stage_times(out, Stage::Local);
    Summary "kafka_network_requestmetrics_remotetimems" [request]
        "Milliseconds that a Produce waited for followers after the leader's flush, or a Fetch for records." =
        |all, out| all.stage_times(out, Stage::Remote);
    Summary "kafka_network_requestmetrics_responsequeuetimems" [request]
        "Milliseconds that the response to a Produce or a Fetch waited for earlier responses of its connection." =
        |all, out| all.stage_times(out, Stage::ResponseQueue);
    Summary "kafka_network_requestmetrics_responsesendtimems" [request]
        "Milliseconds until the socket had taken the response to a Produce or a Fetch." =
        |all, out| all.stage_times(out, Stage::ResponseSend);
    Counter "flowstone_slow_requests_total" [cause]
        "Produces and fetches that took flowstone.slow.request.ms or longer, by the cause of their longest wait." =
        Scrape::slow_requests;
    Gauge "kafka_server_socket_server_metrics_connection_count" [listener, networkProcessor]
        "Open connections, by listener and shard." = |all, out| all.connections_by_listener(out);
    Counter "kafka_server_socket_server_metrics_successful_authentication_total" [listener, networkProcessor]
        "Successful authentications, by listener and shard." =
        |all, out| all.logins(out, |logins| logins.succeeded);
    Counter "kafka_server_socket_server_metrics_failed_authentication_total" [listener, networkProcessor]
        "Failed TLS handshakes and SASL authentications." =
        |all, out| all.logins(out, |logins| logins.failed);
    Counter "kafka_server_socket_server_metrics_successful_reauthentication_total" [listener, networkProcessor]
        "Successful re-authentications." =
        |all, out| all.logins(out, |logins| logins.renewed);
    Counter "kafka_server_socket_server_metrics_failed_reauthentication_total" [listener, networkProcessor]
        "Failed re-authentications." =
        |all, out| all.logins(out, |logins| logins.not_renewed);
    Gauge "flowstone_certificate_ends_timestamp_seconds" [listener]
        "When the certificate of a TLS listener expires, in seconds since 1970." =
        |all, out| all.certificates(out);
    Gauge "flowstone_certificate_renewal_failed" [listener]
        "1 if the node cannot use the listener's new keystore or truststore, and keeps the old ones." =
        |all, out| all.failed_renewals(out);
    Gauge "kafka_network_socketserver_networkprocessoravgidle_percent" []
        "Idle fraction of the shards, from 0 to 1, over about a minute." =
        |all, out| out.put(&[], all.idle_share());
    Gauge "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent" []
        "Idle fraction of the shards, which both read and handle requests, from 0 to 1." =
        |all, out| out.put(&[], all.idle_share());
    Gauge "kafka_server_kafkaserver_brokerstate" []
        "The broker's state: 1 starting, 3 running, 7 shutting down." =
        |all, out| out.put(&[], all.broker_state());
    Gauge "kafka_server_kafkaserver_linux_disk_read_bytes" []
        "Bytes that the process has read from disks; missing where the kernel does not count them." =
        |all, out| all.process.disk_read_bytes.iter().for_each(|bytes| out.put(&[], bytes));
    Gauge "kafka_server_kafkaserver_linux_disk_write_bytes" []
        "Bytes that the process has written to disks; missing where the kernel does not count them." =
        |all, out| all.process.disk_write_bytes.iter().for_each(|bytes| out.put(&[], bytes));

    // ACLs.
    Gauge "kafka_server_plugins_authorization_denied_rate_per_minute" [class, config]
        "Denied operations per minute." =
        |all, out| out.put(&AUTHORIZER, all.shards.iter().map(|shard| shard.denials_per_minute).sum::<f64>());
    Gauge "kafka_server_plugins_acls_total_count" [class, config]
        "ACLs of the cluster." = |all, out| out.put(&AUTHORIZER, all.image.acls.len());
    Counter "flowstone_authorization_denials_total" []
        "Denied operations." =
        |all, out| out.put(&[], all.sum(|shard| shard.denials));
    Counter "flowstone_opa_queries_total" []
        "Queries to the OPA policy that the cache could not answer." =
        |all, out| out.put(&[], all.sum(|shard| shard.policy.queries));
    Counter "flowstone_opa_errors_total" []
        "Queries for which the OPA policy returned no decision." =
        |all, out| out.put(&[], all.sum(|shard| shard.policy.errors));
    Gauge "flowstone_opa_cached_decisions" []
        "Cached decisions of the OPA policy." =
        |all, out| out.put(&[], all.sum(|shard| shard.policy.cached));

    // Quotas, under the names of the JMX exporter's rules.
    Gauge "kafka_server_quota_byte_rate" [resource, user, clientId]
        "Bytes per second that clients with a quota produce and fetch." =
        |all, out| all.quotas(out, Figures::byte_rate);
    Gauge "kafka_server_quota_request_time" [resource, user, clientId]
        "Request time of clients with a request_percentage quota, in percent of one shard." =
        |all, out| all.quotas(out, Figures::request_time);
    Gauge "kafka_server_quota_throttle_time" [resource, user, clientId]
        "Throttle time of clients with a quota, in milliseconds." =
        |all, out| all.quotas(out, |used| Some(used.throttle_ms));

    // The audit log.
    Gauge "flowstone_audit_last_line" []
        "Number of the last line of the audit log." =
        |all, out| all.audit.iter().for_each(|audit| out.put(&[], audit.last));
    Counter "flowstone_audit_lost_total" []
        "Audit events that were dropped because the queue was full." =
        |all, out| all.audit.iter().for_each(|audit| out.put(&[], audit.lost));
    Counter "flowstone_audit_failures_total" []
        "Writes of the audit log that failed and were tried again." =
        |all, out| all.audit.iter().for_each(|audit| out.put(&[], audit.failures));
    Gauge "flowstone_audit_topic_waiting_lines" []
        "Audit log lines that are not yet in flowstone.audit.topic." =
        |all, out| all.audit.iter().filter_map(|audit| audit.topic).for_each(|(waiting, _)| out.put(&[], waiting));
    Counter "flowstone_audit_topic_dropped_total" []
        "Audit log lines whose files were deleted before they reached flowstone.audit.topic." =
        |all, out| all.audit.iter().filter_map(|audit| audit.topic).for_each(|(_, dropped)| out.put(&[], dropped));

    // Logs and groups.
    Gauge "kafka_log_log_size" [topic, partition]
        "Bytes of a partition's log." = |all, out| all.logs(out, |log| log.size as i64);
    Gauge "kafka_log_log_logstartoffset" [topic, partition]
        "Log start offset of a partition." = |all, out| all.logs(out, |log| log.start.0);
    Gauge "kafka_log_log_logendoffset" [topic, partition]
        "Log end offset of a partition." = |all, out| all.logs(out, |log| log.end.0);
    Gauge "kafka_log_log_numlogsegments" [topic, partition]
        "Segments of a partition's log." = |all, out| all.logs(out, |log| log.segments as i64);
    Gauge "flowstone_log_damaged_segments" [topic, partition]
        "Segments in which a read, an upload or compaction has found damage. Only partitions that have any are listed." = |all, out| all.damaged_segments(out);
    Counter "flowstone_log_repairs_total" []
        "Damaged places in segments that were replaced from another replica. A disk that needs repairs may fail soon." =
        |all, out| out.put(&[], all.sum(|shard| shard.store.repairs));
    Gauge "flowstone_log_producers" []
        "Idempotent producers that the broker remembers, each counted once for each partition." =
        |all, out| out.put(&[], all.sum(|shard| shard.store.producers as u64));
    Counter "flowstone_log_producers_forgotten_early_total" []
        "Producers that were forgotten for lack of memory within five minutes of their last write. Their retries may be stored twice." =
        |all, out| out.put(&[], all.sum(|shard| shard.store.producers_forgotten_early));
    Gauge "kafka_log_logmanager_offlinelogdirectorycount" []
        "Log directories that are offline: they could not be opened, or a write or flush failed." =
        |all, out| out.put(&[], all.dirs.iter().filter(|dir| dir.is_offline).count());
    Gauge "kafka_log_logmanager_logdirectoryoffline" [logDirectory]
        "Whether a log directory is offline." =
        |all, out| all.dirs.iter().for_each(|dir| out.put(&[&dir.path], u8::from(dir.is_offline)));
    Gauge "kafka_log_logcleanermanager_max_dirty_percent" []
        "Largest share of uncompacted bytes in a compacted log." =
        |all, out| out.put(&[], all.cleaning_max(|it| (it.dirty_ratio_max * 100.0) as i64));
    Gauge "kafka_log_logcleanermanager_uncleanable_partitions_count" [logDirectory]
        "Partitions whose compaction fails on a damaged or unreadable file." = |all, out| all.uncleanable(out, |_| 1);
    Gauge "kafka_log_logcleanermanager_uncleanable_bytes" [logDirectory]
        "Uncompacted bytes of the partitions whose compaction fails." = |all, out| all.uncleanable(out, |bytes| bytes);
    Gauge "kafka_log_logcleaner_max_compaction_delay_secs" []
        "Longest time that an uncompacted record is past max.compaction.lag.ms." =
        |all, out| out.put(&[], all.cleaning_max(|it| it.delay_ms_max / 1000));
    Gauge "kafka_log_logcleaner_max_clean_time_secs" []
        "Duration of the last compaction." = |all, out| out.put(&[], all.cleaner().last_duration.as_secs());
    Gauge "kafka_log_logcleaner_max_buffer_utilization_percent" []
        "Share of its key map's memory that the last compaction used." =
        |all, out| out.put(&[], (all.cleaner().last_utilization * 100.0) as u64);
    Counter "flowstone_cleaner_passes_total" []
        "Compactions that were completed." = |all, out| out.put(&[], all.cleaner().passes);
    Counter "flowstone_cleaner_abandoned_passes_total" []
        "Compactions that were given up, because their log was truncated, moved, reconfigured or closed." =
        |all, out| out.put(&[], all.cleaner().abandoned);
    Counter "flowstone_cleaner_read_bytes_total" []
        "Bytes of segments that compaction has read." = |all, out| out.put(&[], all.cleaner().read_bytes);
    Counter "flowstone_cleaner_written_bytes_total" []
        "Bytes of segments that compaction has written." = |all, out| out.put(&[], all.cleaner().written_bytes);
    Gauge "flowstone_cleaner_held_back_partitions" []
        "Partitions that keep tombstones or transaction markers past delete.retention.ms, because a replica is not in sync." =
        |all, out| out.put(&[], all.sum(|shard| shard.cleaning.held_back as u64));
    Counter "kafka_log_logflushstats_logflushrateandtimems_count" []
        "Flushes of logs to stable storage." = |all, out| out.put(&[], all.flushes());
    Gauge "kafka_coordinator_group_groupmetadatamanager_numgroups" []
        "Groups that this broker coordinates." = |all, out| out.put(&[], all.group_count());
    Gauge "kafka_coordinator_group_groupmetadatamanager_numgroupsempty" []
        "Groups without members that this broker coordinates." =
        |all, out| out.put(&[], all.empty_group_count());
    Gauge "kafka_server_group_coordinator_metrics_group_count" [protocol]
        "Groups that this broker coordinates, by their type." = |all, out| all.groups_by_type(out);
    Gauge "kafka_server_group_coordinator_metrics_consumer_group_count" [state]
        "Groups of the consumer protocol that this broker coordinates, by their state." =
        |all, out| all.groups_by_state("consumer", out);
    Gauge "kafka_server_group_coordinator_metrics_streams_group_count" [state]
        "Streams groups that this broker coordinates, by their state." =
        |all, out| all.groups_by_state("streams", out);

    // Share groups.
    Gauge "kafka_server_group_coordinator_metrics_share_group_count" [state]
        "Share groups that this broker coordinates, by their state." = |all, out| all.groups_by_state("share", out);
    Gauge "kafka_server_sharesessioncache_sharesessionscount" []
        "Open share sessions." = |all, out| out.put(&[], all.shares(|of| of.sessions));
    Gauge "kafka_server_sharesessioncache_sharepartitionscount" []
        "Share partitions that this broker leads and that are in use." =
        |all, out| out.put(&[], all.shares(|of| of.partitions));
    Gauge "kafka_server_sharepartitionmetrics_inflightmessagecount" []
        "Offsets of those share partitions between the start offset and the last record that was handed out." =
        |all, out| out.put(&[], all.shares(|of| of.in_flight));
    Counter "kafka_server_sharepartitionmetrics_acquisitionlocktimeout_total" []
        "Records of share groups whose lock has expired." = |all, out| out.put(&[], all.shares(|of| of.expired));
    Counter "flowstone_share_delivery_limit_records_total" []
        "Records that share groups have given up after share.delivery.count.limit deliveries." =
        |all, out| out.put(&[], all.shares(|of| of.exhausted));
    Counter "kafka_server_sharegroupmetrics_deadletterqueuerecordcount_total" [group]
        "Records written to the dead-letter topic of a share group." = |all, out| all.dead_letters(out, |of| of.written);
    Counter "kafka_server_sharegroupmetrics_deadletterqueuetotalproducerequests_total" [group]
        "Attempts to append a batch to a dead-letter topic." = |all, out| all.dead_letters(out, |of| of.requests);
    Counter "kafka_server_sharegroupmetrics_deadletterqueuefailedproducerequests_total" [group]
        "Writes to a dead-letter topic that were given up." = |all, out| all.dead_letters(out, |of| of.failures);
    Counter "flowstone_share_dead_letters_dropped_total" [group]
        "Records that were archived although their dead letter could not be written." = |all, out| all.dead_letters(out, |of| of.dropped);
    Counter "kafka_server_sharegroupmetrics_recordacknowledgements_total" [acktype]
        "Records that share consumers have acknowledged." =
        |all, out| AckType::ALL[1..].iter().for_each(|kind| out.put(&[&format!("{kind:?}")], all.shares(|of| of.acknowledged[*kind as usize])));

    // Transactions.
    Gauge "kafka_server_replicamanager_partitionswithlatetransactionscount" []
        "Partitions that this broker leads with a transaction that has been idle for 5 minutes more than transaction.max.timeout.ms." =
        |all, out| out.put(&[], all.transactions(|of| of.late_partitions));
    Counter "kafka_server_addpartitionstotxnmanager_verificationfailurerate_total" []
        "Partitions of transactional writes that the transaction coordinator did not verify." =
        |all, out| out.put(&[], all.transactions(|of| of.verifications_failed));
    Gauge "flowstone_coordinator_memory_bytes" [kind]
        "Memory for groups with their offsets and share state, and for transactional ids." =
        |all, out| all.coordinator_memory.iter().for_each(|(kind, usage)| out.put(&[kind], usage.bytes));
    Gauge "flowstone_coordinator_memory_limit_bytes" [kind]
        "The limit of that memory. Its largest users are refused from two thirds on." =
        |all, out| all.coordinator_memory.iter().for_each(|(kind, usage)| out.put(&[kind], usage.bytes_max));
    Counter "flowstone_coordinator_memory_refusals_total" [kind]
        "Requests that were refused for lack of that memory." =
        |all, out| all.coordinator_memory.iter().for_each(|(kind, usage)| out.put(&[kind], usage.refusals));
    Gauge "flowstone_transactional_ids" [state]
        "Transactional ids that this broker coordinates." =
        |all, out| State::ALL.iter().for_each(|state| out.put(&[state.name()], all.transactions(|of| of.by_state[*state as usize])));
    Counter "flowstone_transactions_committed_total" []
        "Transactions that this broker has committed as their coordinator." =
        |all, out| out.put(&[], all.transactions(|of| of.ended.committed));
    Counter "flowstone_transactions_aborted_total" []
        "Transactions that this broker has aborted as their coordinator, for any reason." =
        |all, out| out.put(&[], all.transactions(|of| of.ended.aborted));
    Counter "flowstone_transactions_timed_out_total" []
        "Transactions that this broker has aborted because of their transaction.timeout.ms." =
        |all, out| out.put(&[], all.transactions(|of| of.ended.timed_out));

    // Metrics that kafka_exporter adds to Kafka's own, with kafka_exporter's names. Only one node
    // of a cluster reports each series.
    Gauge "kafka_brokers" []
        "Registered brokers that are not fenced; from the active controller only." =
        |all, out| all.of_active_controller(out, all.cluster().active_brokers);
    Gauge "kafka_broker_info" [address, id]
        "This broker and its address for other brokers, unless it is fenced; always 1." =
        |all, out| all.broker_info(out);
    Gauge "kafka_topic_partitions" [topic]
        "Partitions of a topic; from the node that reports its first partition." =
        |all, out| all.partition_counts(out);
    Gauge "kafka_topic_partition_replicas" [topic, partition]
        "Replicas of a partition; from its leader, or from the active controller if it has none." =
        |all, out| all.reported_partitions(out, |it| it.replicas.len());
    Gauge "kafka_topic_partition_in_sync_replica" [topic, partition]
        "Replicas of a partition that are in sync." =
        |all, out| all.reported_partitions(out, |it| it.isr.len());
    Gauge "kafka_topic_partition_under_replicated_partition" [topic, partition]
        "Whether a partition has fewer replicas in sync than assigned." =
        |all, out| all.reported_partitions(out, |it| usize::from(it.isr.len() < it.replicas.len()));
    Gauge "kafka_topic_partition_leader_is_preferred" [topic, partition]
        "Whether the preferred replica is the leader." =
        |all, out| all.reported_partitions(out, |it| usize::from(it.replicas.first() == Some(&it.leader)));
    Gauge "kafka_topic_partition_current_offset" [topic, partition]
        "High watermark of a partition that this broker leads." =
        |all, out| all.led_logs(out, |log| log.high_watermark.0);
    Gauge "kafka_topic_partition_oldest_offset" [topic, partition]
        "First offset of a partition that this broker leads." =
        |all, out| all.led_logs(out, |log| log.start.0);
    Gauge "kafka_consumergroup_members" [consumergroup]
        "Members of a group that this broker coordinates." = |all, out| all.group_members(out);
    Gauge "kafka_consumergroup_current_offset" [consumergroup, topic, partition]
        "Offset that a group committed." = |all, out| all.group_offsets(out, |group| Some(group.offset));
    Gauge "kafka_consumergroup_current_offset_sum" [consumergroup, topic]
        "Sum of a group's committed offsets over a topic's partitions." =
        |all, out| all.group_sums(out, |group| Some(group.offset));
    Gauge "kafka_consumergroup_lag" [consumergroup, topic, partition]
        "Lag of a group in a partition, in records; missing if the leader does not respond." =
        |all, out| all.group_offsets(out, |group| group.lag);
    Gauge "kafka_consumergroup_lag_sum" [consumergroup, topic]
        "Lag of a group, summed over a topic's partitions." =
        |all, out| all.group_sums(out, |group| group.lag);
    Gauge "flowstone_consumergroup_lag_seconds" [consumergroup, topic]
        "Time since a scrape of this broker first saw the oldest record that a group has not committed." =
        |all, out| all.lag_seconds.iter().for_each(|(group, topic, seconds)| out.put(&[group, topic], seconds));

    Gauge "flowstone_consumergroup_offsets_left_out" []
        "Committed offsets without a series by partition, because there are too many; the sums by topic include them." =
        |all, out| out.put(&[], all.group_offsets_left_out());
    Gauge "flowstone_consumergroups_left_out" []
        "Groups without members that have no series, since this broker coordinates too many groups." =
        |all, out| out.put(&[], all.groups_left_out());
    Gauge "flowstone_partitions_left_out" []
        "Partitions that have no series about their replicas, since the cluster has too many." =
        |all, out| out.put(&[], all.partitions_left_out());

    // The process, with the names that every Prometheus client uses.
    Counter "process_cpu_seconds_total" []
        "User and system time of the process." = |all, out| out.put(&[], all.process.cpu_seconds);
    Gauge "process_resident_memory_bytes" []
        "Resident memory of the process." = |all, out| out.put(&[], all.process.resident_bytes);
    Gauge "process_virtual_memory_bytes" []
        "Address space of the process." = |all, out| out.put(&[], all.process.virtual_bytes);
    Gauge "process_open_fds" []
        "Open file descriptors." = |all, out| out.put(&[], all.process.open_fds);
    Gauge "process_max_fds" []
        "Limit of open file descriptors; 0 is no limit." = |all, out| out.put(&[], all.process.max_fds);
    Gauge "process_start_time_seconds" []
        "When the node started, in seconds since 1970." =
        |all, out| out.put(&[], all.node.started.0 as f64 / 1000.0);

    // Only in Flowstone.
    Gauge "flowstone_build_info" [version]
        "The running version, as a label; always 1." = |_, out| out.put(&[flowstone_runtime::version::current()], 1);
    Gauge "flowstone_io_info" [io, cause]
        "Whether the node uses uring or epoll, and the cause of epoll; always 1." =
        |_, out| out.put(&[io_in_use().interface.name(), io_in_use().cause], 1);
    Gauge "flowstone_fips_approved" [module, version, certificate]
        "1 if a FIPS module with a known certificate does all cryptography; the labels name it." =
        |_, out| fips_module(out);
    Gauge "flowstone_cluster_info" [cluster_id]
        "The cluster that the node belongs to; always 1." =
        |all, out| out.put(&[&all.node.cluster_id], 1);
    Gauge "flowstone_node_info" [node_id, roles]
        "The node's node.id and process.roles; always 1." = |all, out| all.node_info(out);
    Gauge "flowstone_cluster_offline_partitions" []
        "Partitions of the cluster without a leader, as far as this node knows; every node reports it." =
        |all, out| out.put(&[], all.cluster().leaderless);
    Counter "flowstone_shard_busy_seconds_total" [shard]
        "Time that a shard was busy." =
        |all, out| all.by_shard(out, |shard| seconds(shard.busy_nanos));
    Histogram "flowstone_shard_loop_delay_seconds" []
        "For each turn of a shard's loop, the time in which it did not look at its sockets and disks: it ran tasks, waited in the kernel, or had no CPU." =
        Scrape::loop_delays;
    Gauge "flowstone_shard_partitions" [shard]
        "Replicas that a shard owns." =
        |all, out| all.by_shard(out, |shard| shard.partitions.len() as f64);
    Counter "flowstone_shard_partition_moves_total" [shard]
        "Replicas that a shard has taken over from other shards." =
        |all, out| all.by_shard(out, |shard| shard.partitions_moved as f64);
    Counter "flowstone_shard_messages_total" [shard]
        "Messages between shards that a shard has sent and received." =
        |all, out| all.by_shard(out, |shard| shard.messages as f64);
    Gauge "flowstone_shard_mailbox_jobs" [shard]
        "Queued messages from other shards." =
        |all, out| all.by_shard(out, |shard| shard.mailbox_jobs as f64);
    Gauge "flowstone_shard_connections" [shard]
        "Client connections of a shard." =
        |all, out| all.by_shard(out, |shard| shard.connections.values().sum::<usize>() as f64);
    Counter "flowstone_peer_faults_total" [shard]
        "Connections that were closed or refused because the client misbehaved." =
        |all, out| all.by_shard(out, |shard| shard.peer_faults as f64);
    Counter "flowstone_unsupported_version_requests_total" [request, version]
        "Requests that closed their connection because their version is not supported. `flowstone doctor` names the clients." =
        Scrape::refused_versions;
    Counter "flowstone_accept_failures_total" []
        "Connections that could not be accepted: too many open files, most likely." =
        |all, out| out.put(&[], all.accepts_failed);
    Gauge "flowstone_memory_bytes" [shard, kind]
        "Memory by use: log tails, cached reads from disk, indexes, catalogues of remote segments, unwritten batches, large requests being received or handled (arriving), produce requests that wait for their commit (requests), unsent responses, and pinned pages: sent without a copy and not read yet, or free within a huge page that is in use." =
        |all, out| all.memory_by_kind(out);
    Gauge "flowstone_memory_limit_bytes" [kind]
        "A shard's even part of flowstone.memory.bytes (store), and the parts of it for the kinds arriving, requests and responses. A busy shard gets more, and an idle one as little as a quarter." =
        Scrape::memory_limits;
    Counter "flowstone_fetch_sent_bytes_total" [way]
        "Bytes of fetch responses to consumers and followers: copied (copy), or sent without a copy to this host (splice) or to another (send_zc)." =
        |all, out| {
            out.put(&["copy"], all.shards.iter().map(|shard| shard.fetched.copy).sum::<u64>());
            out.put(&["splice"], all.shards.iter().map(|shard| shard.fetched.splice).sum::<u64>());
            out.put(&["send_zc"], all.shards.iter().map(|shard| shard.fetched.send_zc).sum::<u64>());
        };
    Gauge "flowstone_buffer_bytes" [state]
        "Buffers of the process: in use, or kept for reuse." = |all, out| {
            out.put(&["used"], all.buffers.used);
            out.put(&["pooled"], all.buffers.pooled);
        };
    Gauge "flowstone_store_open_files" [shard]
        "Segment files that a shard keeps open." =
        |all, out| all.by_shard(out, |shard| shard.store.files as f64);
    Counter "flowstone_commit_groups_total" [shard]
        "Group commits. A group commit makes all waiting writes of a shard durable together." =
        |all, out| all.by_shard(out, |shard| shard.store.commits.groups as f64);
    Counter "flowstone_commit_journaled_total" [shard]
        "Group commits that went to the journal: one write for all logs." =
        |all, out| all.by_shard(out, |shard| shard.store.commits.journaled as f64);
    Counter "flowstone_commit_logs_total" [shard]
        "Logs in group commits. Divide by the number of commits for the average size." =
        |all, out| all.by_shard(out, |shard| shard.store.commits.logs as f64);
    Counter "flowstone_commit_bytes_total" [shard]
        "Bytes of group commits." =
        |all, out| all.by_shard(out, |shard| shard.store.commits.bytes as f64);
    Counter "flowstone_commit_journaled_bytes_total" [shard]
        "Bytes of group commits that went to the journal. They are written a second time, to their segments." =
        |all, out| all.by_shard(out, |shard| shard.store.commits.journaled_bytes as f64);
    Counter "flowstone_commit_route_switches_total" [shard]
        "How often writes of 8 to 256 KiB changed from the journal to the segments, or back." =
        |all, out| all.by_shard(out, |shard| shard.store.commits.switches as f64);
    Counter "flowstone_commit_seconds_total" [shard]
        "Time spent in group commits. Divide by the number of commits for the average latency." =
        |all, out| all.by_shard(out, |shard| seconds(shard.store.commits.nanos));
    Histogram "flowstone_commit_duration_seconds" [dir]
        "Times of group commits, and of the segment rolls and allocations that batches waited for." =
        Scrape::commit_times;
    Gauge "flowstone_commit_seconds_max" [shard]
        "The slowest group commit since the start." =
        |all, out| all.by_shard(out, |shard| seconds(shard.store.commits.nanos_max));
    Gauge "flowstone_commit_running_seconds" [shard]
        "Age of the oldest group commit that has not ended; 0 if none runs. It grows while a disk hangs." =
        |all, out| all.by_shard(out, |shard| seconds(shard.store.commit_running_nanos));
    Gauge "flowstone_dir_size_bytes" [dir]
        "Size of a log directory's volume." =
        |all, out| all.volumes().for_each(|(path, space)| out.put(&[path], space.total));
    Gauge "flowstone_dir_usable_bytes" [dir]
        "Free space on a log directory's volume." =
        |all, out| all.volumes().for_each(|(path, space)| out.put(&[path], space.usable));
    Gauge "flowstone_dir_encrypted" [dir]
        "Whether a log directory's disks are encrypted; missing if the kernel does not report it." =
        |all, out| {
            let known = all.dirs.iter().filter_map(|dir| Some((&dir.path, dir.is_encrypted?)));
            known.for_each(|(path, is_encrypted)| out.put(&[path], u8::from(is_encrypted)));
        };
}

/// The labels of Kafka's metrics of its authorizer.
const AUTHORIZER: [&str; 2] = ["StandardAuthorizer", "authorizer.class.name"];

fn fips_module(out: &mut Series<'_>) {
    let Ok(status) = flowstone_tls::fips_status() else { return };
    let Some(module) = status.0 else { return out.put(&["", "", ""], 0) };
    let certificate = module.certificate.map_or_default(|number| number.to_string());
    out.put(&[&module.name, &module.version, &certificate], u8::from(status.is_approved()));
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_metric_is_named_as_prometheus_wants_and_explained() {
        /// Gauges whose names in Kafka end like those of counters.
        const KAFKAS_GAUGES: &[&str] = &[
            "kafka_server_socket_server_metrics_connection_count",
            "kafka_server_plugins_acls_total_count",
            "kafka_log_logcleanermanager_uncleanable_partitions_count",
            "kafka_server_group_coordinator_metrics_group_count",
            "kafka_server_group_coordinator_metrics_consumer_group_count",
            "kafka_server_group_coordinator_metrics_streams_group_count",
            "kafka_server_group_coordinator_metrics_share_group_count",
        ];
        let mut seen = BTreeSet::new();
        for Metric { family: metric, .. } in METRICS {
            let name = metric.name;
            assert!(seen.insert(name), "{name} comes twice");
            let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            assert!(name.chars().all(allowed), "{name}");
            assert!(metric.help.ends_with('.') && !metric.help.contains(['\n', '\\']), "{name}");
            let counts = name.ends_with("_total") || name.ends_with("_count");
            let is_counter = metric.kind == Kind::Counter;
            assert!(counts == is_counter || KAFKAS_GAUGES.contains(&name), "{name}");
        }
    }
    /// The packaged alert rules and dashboards use only metrics that exist.
    #[test]
    fn alerts_and_boards_ask_for_metrics_that_exist() {
        let texts = [
            include_str!("../../../../packaging/monitoring/alerts.yml"),
            include_str!("../../../../packaging/monitoring/boards.py"),
        ];
        let is_served = |word: &str| {
            METRICS.iter().any(|Metric { family: metric, .. }| match metric.kind {
                Kind::Summary => word.strip_suffix("_count").unwrap_or(word) == metric.name,
                Kind::Histogram => word.strip_suffix("_bucket") == Some(metric.name),
                Kind::Counter | Kind::Gauge => word == metric.name,
            })
        };
        let is_part_of_a_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let mut asked = BTreeSet::new();
        for word in texts.iter().flat_map(|text| text.split(|c| !is_part_of_a_word(c))) {
            if ["kafka_", "flowstone_", "process_"].iter().any(|start| word.starts_with(start)) {
                assert!(is_served(word), "{word} is not served");
                asked.insert(word);
            }
        }
        assert!(asked.len() > 30, "{asked:?}");
    }
}
