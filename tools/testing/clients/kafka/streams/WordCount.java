import java.util.*;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.state.Stores;

/** Counts the words of the topic APP-lines, exactly once, and writes each new count to APP-counts. It runs two instances of the application until its
 *  standard input ends, and answers each line of that input with the instance that has the word. Arguments: bootstrap, APP, group.protocol, state directory. */
public class WordCount {
    public static void main(String[] args) throws Exception {
        String app = args[1];
        List<KafkaStreams> instances = new ArrayList<>();
        for (int number = 1; number <= 2; number++) {
            StreamsBuilder builder = new StreamsBuilder();
            builder.stream(app + "-lines", Consumed.with(Serdes.String(), Serdes.String()))
                .flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word, Grouped.with("words", Serdes.String(), Serdes.String()))
                .count(Materialized.as(Stores.inMemoryKeyValueStore("totals")))
                .toStream()
                .mapValues((word, count) -> word + " " + count)
                .to(app + "-counts", Produced.with(Serdes.String(), Serdes.String()));
            Properties config = new Properties();
            config.putAll(Map.of("bootstrap.servers", args[0], "application.id", app, "group.protocol", args[2], "state.dir", args[3] + "/" + number));
            config.putAll(Map.of("processing.guarantee", "exactly_once_v2", "statestore.cache.max.bytes", "0", "application.server", "127.0.0.1:" + number));
            config.put("transaction.timeout.ms", "60000"); // On a busy machine, a transaction takes longer than the default of 10 s.
            // The streams protocol takes the number of standbys from the group's config.
            if (args[2].equals("classic")) config.put("num.standby.replicas", "1");
            KafkaStreams instance = new KafkaStreams(builder.build(), config);
            instance.setUncaughtExceptionHandler(error -> {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
                return null;
            });
            instance.start();
            instances.add(instance);
        }
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            KeyQueryMetadata found = instances.get(0).queryMetadataForKey("totals", input.nextLine(), Serdes.String().serializer());
            System.out.println(found == null ? "-1 0" : found.activeHost().port() + " " + found.standbyHosts().size());
        }
        for (KafkaStreams instance : instances) instance.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP));
    }
}
