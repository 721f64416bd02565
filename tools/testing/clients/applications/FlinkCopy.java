import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Copies the topic `numbers` to `copies` with Flink's exactly-once sink: BOOTSTRAP CHECKPOINTS [CHECKPOINT_TO_RESTORE]. */
public class FlinkCopy {
    public static void main(String[] args) throws Exception {
        var config = new Configuration();
        config.setString("rest.bind-address", "127.0.0.1");
        config.setString("jobmanager.bind-host", "127.0.0.1");
        config.setString("execution.checkpointing.interval", "1s");
        config.setString("execution.checkpointing.dir", args[1]);
        if (args.length > 2) {
            config.setString("execution.state-recovery.path", args[2]);
        }
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(args[0])
            .setTopics("numbers")
            .setGroupId("flink")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        // The value is the key too, so that each transaction spans all partitions.
        var records = KafkaRecordSerializationSchema.<String>builder()
            .setTopic("copies")
            .setKeySerializationSchema(new SimpleStringSchema())
            .setValueSerializationSchema(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(args[0])
            .setRecordSerializer(records)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("flink")
            // Flink's default of an hour is above the default of transaction.max.timeout.ms.
            .setProperty("transaction.timeout.ms", "900000")
            .build();
        var flink = StreamExecutionEnvironment.createLocalEnvironment(2, config);
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "numbers").uid("source").sinkTo(sink).uid("sink");
        flink.execute();
    }
}
