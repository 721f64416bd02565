import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.connect.mirror.RemoteClusterUtils;

/** Translate BOOTSTRAP ALIAS GROUP: prints what MirrorMaker 2's client library finds in a target. */
public class Translate {
    public static void main(String[] args) throws Exception {
        Map<String, Object> target = new HashMap<>(Map.of("bootstrap.servers", args[0]));
        System.out.println("hops " + RemoteClusterUtils.replicationHops(target, args[1]));
        RemoteClusterUtils.translateOffsets(target, args[1], args[2], Duration.ofMinutes(1))
            .forEach((partition, committed) -> System.out.println(partition + " " + committed.offset()));
    }
}
