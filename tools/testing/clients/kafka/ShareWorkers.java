// Three KafkaShareConsumers of one group work on a topic until they have accepted a number of different values.
// Arguments: bootstrap servers, group, topic, that number. Prints "confirmed PARTITION OFFSET" for each confirmed acceptance,
// and "again PARTITION OFFSET" if such a record is delivered once more.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class ShareWorkers {
    static final Set<String> values = ConcurrentHashMap.newKeySet(), confirmed = ConcurrentHashMap.newKeySet();

    static Void work(String[] arguments, String mode) {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0], "group.id", arguments[1], "max.poll.records", 50,
            "share.acknowledgement.mode", "explicit", "share.acquire.mode", mode);
        Set<String> renewed = new HashSet<>();
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[2]));
            while (values.size() < Integer.parseInt(arguments[3])) {
                List<ConsumerRecord<String, String>> accepted = new ArrayList<>();
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    String place = record.partition() + " " + record.offset();
                    if (confirmed.contains(place)) System.out.println("again " + place);
                    if (record.offset() % 7 == 0 && record.deliveryCount().get() == 1) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                    } else if (record.offset() % 101 == 0 && renewed.add(place)) {
                        consumer.acknowledge(record, AcknowledgeType.RENEW);
                    } else {
                        consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                        accepted.add(record);
                    }
                }
                Set<Integer> stored = new HashSet<>();
                consumer.commitSync().forEach((TopicIdPartition partition, Optional<?> error) -> {
                    if (error.isEmpty()) stored.add(partition.partition());
                });
                for (var record : accepted) {
                    values.add(record.value());
                    String place = record.partition() + " " + record.offset();
                    if (stored.contains(record.partition()) && confirmed.add(place)) System.out.println("confirmed " + place);
                }
            }
        }
        return null;
    }

    public static void main(String[] arguments) throws Exception {
        var modes = List.of("batch_optimized", "batch_optimized", "record_limit");
        ExecutorService threads = Executors.newCachedThreadPool();
        var workers = new ExecutorCompletionService<Void>(threads);
        modes.forEach(mode -> workers.submit(() -> work(arguments, mode)));
        try {
            for (String mode : modes) workers.take().get();
        } finally {
            threads.shutdownNow();
        }
    }
}
