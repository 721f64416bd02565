import com.fasterxml.jackson.databind.ObjectMapper;
import io.openmessaging.benchmark.utils.distributor.KeyDistributorType;
import io.openmessaging.benchmark.worker.LocalWorker;
import io.openmessaging.benchmark.worker.commands.ConsumerAssignment;
import io.openmessaging.benchmark.worker.commands.CountersStats;
import io.openmessaging.benchmark.worker.commands.PeriodStats;
import io.openmessaging.benchmark.worker.commands.ProducerWorkAssignment;
import io.openmessaging.benchmark.worker.commands.TopicSubscription;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.HdrHistogram.Histogram;

/**
 * Runs the worker of the OpenMessaging Benchmark at the rates that standard input names, as `flowstone-blast stream` does.
 *
 * <p>The benchmark's own main class measures one rate in a JVM, for whole minutes. The arguments here are the driver's file, the payload's file, and
 * the number of producers. The orders are `open TOPIC`, `leave`, `rate N` and `latencies`. Each line is answered with a line of JSON.
 */
public class OmbClients {
    /** The worker has no rate of 0, and takes up a new rate only after its next record. */
    private static final double IDLE_RATE = 100;
    private static final long POLL_MS = 100;

    private final LocalWorker worker = new LocalWorker();
    private final File driver;
    private final byte[] payload;
    private final int count;
    private double rate;
    private long sinceNanos;
    private long sentBefore;

    private OmbClients(String[] arguments) throws IOException {
        driver = new File(arguments[0]);
        payload = Files.readAllBytes(Path.of(arguments[1]));
        count = Integer.parseInt(arguments[2]);
    }

    public static void main(String[] arguments) {
        PrintStream answers = System.out;
        System.setOut(System.err); // The worker logs to standard output.
        int status = 0;
        try {
            OmbClients clients = new OmbClients(arguments);
            ObjectMapper json = new ObjectMapper();
            BufferedReader orders = new BufferedReader(new InputStreamReader(System.in));
            for (String order; (order = orders.readLine()) != null; ) {
                answers.println(json.writeValueAsString(clients.obey(order.split(" "))));
            }
        } catch (Throwable failure) {
            failure.printStackTrace();
            status = 1;
        }
        Runtime.getRuntime().halt(status); // The worker's threads would keep the JVM alive.
    }

    private Map<String, Object> obey(String[] order) throws IOException, InterruptedException {
        Map<String, Object> answer = new HashMap<>();
        switch (order[0]) {
            case "open" -> open(order[1]);
            case "leave" -> worker.stopAll();
            case "rate" -> setRate(Double.parseDouble(order[1]));
            case "latencies" -> {
                PeriodStats stats = worker.getPeriodStats();
                answer.put("end_to_end_us", buckets(stats.endToEndLatency));
                answer.put("send_delay_us", buckets(stats.publishDelayLatency));
            }
            case "" -> {}
            default -> throw new IllegalArgumentException(order[0] + " is no order");
        }
        CountersStats counters = worker.getCountersStats();
        answer.put("due", rate > 0 ? due() : counters.messagesSent);
        answer.put("consumed", counters.messagesReceived);
        answer.put("errors", counters.messageSendErrors);
        answer.put("first_error", "unknown");
        return answer;
    }

    private void open(String topic) throws IOException {
        worker.initializeDriver(driver);
        ConsumerAssignment consumers = new ConsumerAssignment();
        consumers.topicsSubscriptions.addAll(Collections.nCopies(count, new TopicSubscription(topic, topic)));
        worker.createConsumers(consumers);
        worker.createProducers(Collections.nCopies(count, topic));
        ProducerWorkAssignment load = new ProducerWorkAssignment();
        load.keyDistributorType = KeyDistributorType.RANDOM_NANO;
        load.payloadData = List.of(payload);
        load.publishRate = IDLE_RATE;
        worker.startLoad(load);
    }

    private void setRate(double next) throws IOException, InterruptedException {
        if (next > 0) {
            sentBefore = sent();
            sinceNanos = System.nanoTime();
            worker.adjustPublishRate(next);
        } else {
            // A change of the rate drops the records that are overdue, and their latencies would be missing.
            for (long due = due(); sent() < due && worker.getCountersStats().messageSendErrors == 0; ) {
                Thread.sleep(1);
            }
            worker.adjustPublishRate(IDLE_RATE);
            // The producers' buffers are empty when only the idle rate is acknowledged.
            for (long before = -1; before < 0 || sent() - before > 2 * IDLE_RATE * POLL_MS / 1000; Thread.sleep(POLL_MS)) {
                before = sent();
            }
        }
        rate = next;
    }

    private long due() {
        return sentBefore + (long) (rate * (System.nanoTime() - sinceNanos) / 1e9);
    }

    private long sent() throws IOException {
        return worker.getCountersStats().messagesSent;
    }

    private static List<long[]> buckets(Histogram exact) {
        Histogram coarse = new Histogram(2);
        coarse.add(exact);
        List<long[]> buckets = new ArrayList<>();
        coarse.recordedValues().forEach(bucket -> buckets.add(new long[] {bucket.getValueIteratedTo(), bucket.getCountAtValueIteratedTo()}));
        return buckets;
    }
}
