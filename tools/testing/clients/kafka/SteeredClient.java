// Obeys the commands of crash/test_delayed_cluster.py with Kafka's Java clients. The arguments are the bootstrap servers and the topic.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.*;

public class SteeredClient {
    static final Duration POLL = Duration.ofMillis(500);
    static final Set<String> leaving = ConcurrentHashMap.newKeySet();
    static final Map<String, Producer<String, String>> transactions = new ConcurrentHashMap<>();
    static String bootstrap, topic;
    static Producer<String, String> plain;

    static Map<String, Object> config(Map<String, Object> own) {
        var all = new HashMap<>(own);
        all.putAll(Map.of("bootstrap.servers", bootstrap, "metadata.max.age.ms", 15_000));
        return all;
    }

    static Producer<String, String> producer(Map<String, Object> own) {
        return new KafkaProducer<>(config(own), new StringSerializer(), new StringSerializer());
    }

    static void send(String[] values) throws Exception {
        List<Future<RecordMetadata>> results = new ArrayList<>();
        for (String value : values) results.add(plain.send(new ProducerRecord<>(topic, results.size() % 3, null, value)));
        for (var result : results) result.get();
        System.out.println("sent " + values[values.length - 1]);
    }

    static void join(String name, String group, String protocol, String subscription, String instance) {
        var config = config(Map.of("group.id", topic + "-" + group));
        if (protocol.equals("share")) {
            try (var member = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
                member.subscribe(List.of(topic));
                while (!leaving.contains(name)) member.poll(POLL).forEach(record -> System.out.println(group + " read " + record.value()));
            }
        } else {
            config.putAll(Map.of("group.protocol", protocol, "auto.offset.reset", "earliest"));
            if (protocol.equals("classic")) config.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
            if (instance != null) config.put("group.instance.id", instance);
            try (var member = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
                if (subscription.equals("regex")) member.subscribe(new SubscriptionPattern(topic));
                else member.subscribe(List.of(topic));
                for (boolean isAssigned = false; !leaving.contains(name); ) {
                    member.poll(POLL).forEach(record -> System.out.println(group + " read " + record.value()));
                    if (!isAssigned && !member.assignment().isEmpty()) {
                        isAssigned = true;
                        System.out.println(name + " assigned");
                    }
                }
            }
        }
        System.out.println(name + " left");
    }

    static void begin(String name, String id, String timeoutMs) throws Exception {
        var writer = producer(Map.of("transactional.id", topic + "-" + id, "transaction.timeout.ms", timeoutMs));
        transactions.put(name, writer);
        writer.initTransactions();
        writer.beginTransaction();
        writer.send(new ProducerRecord<>("transactions", 0, null, topic + "-" + name)).get();
        System.out.println(name + " begun");
    }

    static void commit(String name) {
        try (var writer = transactions.get(name)) {
            writer.commitTransaction();
            System.out.println(name + " committed");
        } catch (KafkaException error) {
            System.out.println(name + " refused");
        }
    }

    static void obey(String[] words) {
        try {
            switch (words[0]) {
                case "send" -> send(Arrays.copyOfRange(words, 1, words.length));
                case "join" -> join(words[1], words[2], words[3], words[4], words.length > 5 ? words[5] : null);
                case "leave" -> leaving.add(words[1]);
                case "begin" -> begin(words[1], words[2], words[3]);
                case "commit" -> commit(words[1]);
                default -> throw new IllegalArgumentException();
            }
        } catch (Exception error) {
            System.out.println("error " + List.of(words) + " " + error);
        }
    }

    public static void main(String[] arguments) {
        bootstrap = arguments[0];
        topic = arguments[1];
        plain = producer(Map.of("linger.ms", 0));
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String[] words = lines.nextLine().split(" ");
            new Thread(() -> obey(words)).start();
        }
        System.exit(0);
    }
}
