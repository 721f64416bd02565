// Prints kafka-4.3.1.txt: the records that Apache Kafka's own classes write for the story in tests/all/records.rs.
// java -cp 'kafka/libs/*' Golden.java > kafka-4.3.1.txt

import java.util.HexFormat;
import java.util.Set;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.coordinator.transaction.*;
import org.apache.kafka.server.common.TransactionVersion;

public class Golden {
    static TransactionMetadata id;
    static TransactionVersion level;

    static void write(TxnTransitMetadata next) {
        HexFormat hex = HexFormat.of();
        System.out.println(hex.formatHex(TransactionLog.keyToBytes("tx")) + " " + hex.formatHex(TransactionLog.valueToBytes(next, level)));
        id.completeTransitionTo(next);
    }

    static void transaction(TransactionState end, TransactionVersion client, long nextId) {
        write(id.prepareAddPartitions(Set.of(new TopicPartition("t", 3)), 1000, client));
        write(id.prepareAbortOrCommit(end, client, nextId, 1000, false));
        write(id.prepareComplete(1000));
    }

    public static void main(String[] arguments) {
        TransactionVersion v0 = TransactionVersion.TV_0, v2 = TransactionVersion.TV_2;
        id = new TransactionMetadata("tx", 7, -1, -1, (short) -1, (short) -1, 10000, TransactionState.EMPTY, Set.of(), -1, 1000, v0);
        level = v0;
        write(id.prepareIncrementProducerEpoch(10000, java.util.Optional.empty(), 1000));
        transaction(TransactionState.PREPARE_COMMIT, v0, -1);
        level = v2;
        transaction(TransactionState.PREPARE_ABORT, v0, -1);
        transaction(TransactionState.PREPARE_COMMIT, v2, -1);
        write(id.prepareIncrementProducerEpoch(10000, java.util.Optional.empty(), 1000));
        id = new TransactionMetadata("tx", 7, 7, -1, (short) 32766, (short) -1, 10000, TransactionState.EMPTY, Set.of(), -1, 1000, v0);
        transaction(TransactionState.PREPARE_COMMIT, v2, 8);
    }
}
