// Prints kafka-4.3.1.txt: the records that Apache Kafka's own classes write for the story in tests/all/coordinator.rs.
// java -cp 'kafka/libs/*' Golden.java > kafka-4.3.1.txt

import java.util.HexFormat;
import java.util.List;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.coordinator.common.runtime.CoordinatorRecord;
import org.apache.kafka.coordinator.share.*;
import org.apache.kafka.server.share.persister.PersisterStateBatch;

public class Golden {
    static void write(CoordinatorRecord record) {
        ShareCoordinatorRecordSerde serde = new ShareCoordinatorRecordSerde();
        byte[] value = serde.serializeValue(record);
        System.out.println(HexFormat.of().formatHex(serde.serializeKey(record)) + " " + (value == null ? "-" : HexFormat.of().formatHex(value)));
    }

    static ShareGroupOffset state(int snapshot, int leader, long start, int complete, PersisterStateBatch... batches) {
        return new ShareGroupOffset.Builder().setSnapshotEpoch(snapshot).setStateEpoch(2).setLeaderEpoch(leader).setStartOffset(start)
            .setDeliveryCompleteCount(complete).setStateBatches(List.of(batches)).setCreateTimestamp(1000).setWriteTimestamp(1000).build();
    }

    public static void main(String[] arguments) {
        Uuid topic = new Uuid(0, 7);
        PersisterStateBatch released = new PersisterStateBatch(5, 6, (byte) 0, (short) 1), accepted = new PersisterStateBatch(7, 9, (byte) 2, (short) 1);
        write(ShareCoordinatorRecordHelpers.newShareSnapshotRecord("g", topic, 3, state(0, 0, -1, -1)));
        write(ShareCoordinatorRecordHelpers.newShareUpdateRecord("g", topic, 3, state(0, 4, -1, -1)));
        write(ShareCoordinatorRecordHelpers.newShareUpdateRecord("g", topic, 3, state(0, 4, 5, 3, accepted)));
        write(ShareCoordinatorRecordHelpers.newShareSnapshotRecord("g", topic, 3, state(1, 4, 5, 3, released, accepted)));
        write(ShareCoordinatorRecordHelpers.newShareStateTombstoneRecord("g", topic, 3));
    }
}
