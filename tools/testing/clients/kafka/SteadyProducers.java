import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs a producer for each topic, and prints each acknowledgement. Arguments: TOPIC,... PAUSE_MS KEY=VALUE... */
public class SteadyProducers {
    public static void main(String[] words) {
        Properties settings = new Properties();
        for (int at = 2; at < words.length; at++) {
            String[] setting = words[at].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        for (String topic : words[0].split(",")) {
            new Thread(() -> produce(settings, topic, Long.parseLong(words[1]))).start();
        }
    }

    private static void produce(Properties settings, String topic, long pauseMs) {
        var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        for (long number = 0; ; number++) {
            String value = "java-" + number;
            producer.send(new ProducerRecord<>(topic, value), (where, error) -> {
                if (error == null) {
                    System.out.println("acknowledged " + topic + " " + value);
                }
            });
            LockSupport.parkNanos(pauseMs * 1_000_000);
        }
    }
}
