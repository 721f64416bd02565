// The steps of python/test_delays.py with Kafka's Java clients. The argument is the bootstrap server.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class DelayedClient {
    static final String TOPIC = "orders";
    static final Duration POLL = Duration.ofMillis(200);

    static KafkaConsumer<String, String> consumer(String bootstrap, String group, String protocol) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", group, "group.protocol", protocol,
            "auto.offset.reset", "earliest", "isolation.level", "read_committed");
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    static void transact(String bootstrap) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "transactional.id", "writer");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer()); var group = consumer(bootstrap, "writer", "classic")) {
            producer.initTransactions();
            for (String value : List.of("first", "aborted", "last")) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(TOPIC, value)).get();
                producer.sendOffsetsToTransaction(Map.of(new TopicPartition(TOPIC, 0), new OffsetAndMetadata(1)), group.groupMetadata());
                if (value.equals("aborted")) producer.abortTransaction();
                else producer.commitTransaction();
            }
        }
    }

    static Void rebalance(String bootstrap, String protocol) {
        Set<TopicPartition> owned = new HashSet<>();
        var listener = new ConsumerRebalanceListener() {
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                for (var partition : partitions) if (!owned.add(partition)) System.out.println(protocol + " has two owners");
            }

            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                owned.removeAll(partitions);
            }

            public void onPartitionsLost(Collection<TopicPartition> partitions) {
                System.out.println(protocol + " lost partitions");
            }
        };
        List<KafkaConsumer<String, String>> members = new ArrayList<>();
        int unread = 2;
        for (var shares : List.of(List.of(2), List.of(1, 1))) {
            members.add(consumer(bootstrap, protocol, protocol));
            members.get(members.size() - 1).subscribe(List.of(TOPIC), listener);
            while (unread > 0 || !members.stream().map(member -> member.assignment().size()).toList().equals(shares)) {
                for (var member : members) {
                    for (var record : member.poll(POLL)) {
                        System.out.println(protocol + " read " + record.value());
                        member.commitSync();
                        unread--;
                    }
                }
            }
        }
        members.forEach(KafkaConsumer::close);
        return null;
    }

    static Void share(String bootstrap) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", "share", "share.acknowledgement.mode", "explicit");
        try (var member = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            member.subscribe(List.of(TOPIC));
            for (int deliveries = 0; deliveries < 4; ) {
                for (var record : member.poll(POLL)) {
                    System.out.println("share " + record.value() + " " + record.deliveryCount().get());
                    member.acknowledge(record, record.deliveryCount().get() == 1 ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                    deliveries++;
                }
            }
        }
        return null;
    }

    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        transact(bootstrap);
        List<Callable<Void>> steps = List.of(() -> rebalance(bootstrap, "classic"), () -> rebalance(bootstrap, "consumer"), () -> share(bootstrap));
        var pool = Executors.newCachedThreadPool();
        var results = pool.invokeAll(steps);
        pool.shutdown();
        for (var result : results) result.get();
    }
}
