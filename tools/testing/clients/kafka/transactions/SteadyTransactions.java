import java.io.FileReader;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes the numbers from 0 on, each in one transaction to two topics, and aborts those that 3 divides. The key is the last digit.
 * It prints each committed number, and ends after a line on its standard input. Arguments: BOOTSTRAP CLIENT_FILE TOPIC TOPIC
 */
public class SteadyTransactions {
    public static void main(String[] words) throws Exception {
        Properties settings = new Properties();
        settings.load(new FileReader(words[1]));
        settings.put("bootstrap.servers", words[0]);
        settings.put("transactional.id", "shop");
        settings.put("transaction.timeout.ms", "600000");
        settings.put("max.block.ms", "600000");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            for (int number = 0; System.in.available() == 0; number++) {
                producer.beginTransaction();
                for (int at = 2; at < words.length; at++) {
                    producer.send(new ProducerRecord<>(words[at], String.valueOf(number % 10), String.valueOf(number)));
                }
                producer.flush();
                if (number % 3 == 0) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                    System.out.println(number);
                }
                Thread.sleep(200);
            }
        }
    }
}
