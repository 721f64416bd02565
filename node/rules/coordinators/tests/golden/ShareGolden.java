// Prints share-4.3.1.txt: the records that Apache Kafka's own classes write for the story in tests/rules/share_groups.rs.
// java -cp 'kafka/libs/*' ShareGolden.java > share-4.3.1.txt

import static org.apache.kafka.coordinator.group.GroupCoordinatorRecordHelpers.*;

import java.util.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.metadata.*;
import org.apache.kafka.coordinator.common.runtime.*;
import org.apache.kafka.coordinator.group.*;
import org.apache.kafka.coordinator.group.modern.share.*;
import org.apache.kafka.image.*;

public class ShareGolden {
    static void write(CoordinatorRecord... records) {
        var serde = new GroupCoordinatorRecordSerde();
        for (var record : records) {
            byte[] value = serde.serializeValue(record);
            System.out.println(HexFormat.of().formatHex(serde.serializeKey(record)) + " " + (value == null ? "-" : HexFormat.of().formatHex(value)));
        }
    }

    static ShareGroupMember member(int epoch, int previous, Map<Uuid, Set<Integer>> partitions) {
        return new ShareGroupMember.Builder("m").setClientId("c").setClientHost("/h").setSubscribedTopicNames(List.of("t"))
            .setMemberEpoch(epoch).setPreviousMemberEpoch(previous).setAssignedPartitions(partitions).build();
    }

    public static void main(String[] arguments) {
        Uuid id = new Uuid(0, 0x99);
        var delta = new MetadataDelta.Builder().setImage(MetadataImage.EMPTY).build();
        delta.replay(new TopicRecord().setName("t").setTopicId(id));
        for (int index = 0; index < 2; index++) delta.replay(new PartitionRecord().setTopicId(id).setPartitionId(index));
        var image = new KRaftCoordinatorMetadataImage(delta.apply(MetadataProvenance.EMPTY));
        long hash = Utils.computeGroupHash(Map.of("t", Utils.computeTopicHash("t", image))), now = 1_700_000_000_000L;
        Set<Integer> indexes = new TreeSet<>(List.of(0, 1));
        var state = Map.of(id, new ShareGroup.InitMapValue("t", indexes, 0));

        write(newShareGroupMemberSubscriptionRecord("g", member(2, 0, Map.of())), newShareGroupEpochRecord("g", 2, hash),
            newShareGroupTargetAssignmentRecord("g", "m", Map.of()), newShareGroupTargetAssignmentMetadataRecord("g", 2, now),
            newShareGroupCurrentAssignmentRecord("g", member(2, 0, Map.of())), newShareGroupStatePartitionMetadataRecord("g", state, Map.of(), Map.of()));
        write(newShareGroupEpochRecord("g", 3, hash), newShareGroupStatePartitionMetadataRecord("g", Map.of(), state, Map.of()));
        write(newShareGroupTargetAssignmentRecord("g", "m", Map.of(id, indexes)), newShareGroupTargetAssignmentMetadataRecord("g", 3, now),
            newShareGroupCurrentAssignmentRecord("g", member(3, 2, Map.of(id, indexes))));
        write(newShareGroupCurrentAssignmentTombstoneRecord("g", "m"), newShareGroupTargetAssignmentTombstoneRecord("g", "m"),
            newShareGroupMemberSubscriptionTombstoneRecord("g", "m"), newShareGroupEpochRecord("g", 4, 0));
        write(newShareGroupStatePartitionMetadataRecord("g", Map.of(), Map.of(), Map.of(id, "t")), newShareGroupStatePartitionMetadataRecord("g", Map.of(), Map.of(), Map.of()));
        write(newShareGroupTargetAssignmentMetadataTombstoneRecord("g"), newShareGroupStatePartitionMetadataTombstoneRecord("g"), newShareGroupEpochTombstoneRecord("g"));
    }
}
