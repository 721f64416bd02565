import java.io.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** `Values BOOTSTRAP TOPIC PARTITION` prints each value from offset 0 to the end, one in each line. */
public final class Values {
    public static void main(String[] args) throws IOException {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "auto.offset.reset", "none", "isolation.level", "read_committed", "receive.buffer.bytes", -1);
        var partition = new TopicPartition(args[1], Integer.parseInt(args[2]));
        System.setOut(System.err);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
             var out = new BufferedOutputStream(new FileOutputStream(FileDescriptor.out), 1 << 18)) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    out.write(record.value());
                    out.write('\n');
                }
            }
        }
    }
}
