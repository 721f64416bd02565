import org.apache.kafka.coordinator.group.generated.*;
import org.apache.kafka.coordinator.group.*;
import org.apache.kafka.coordinator.common.runtime.*;
import org.apache.kafka.server.common.ApiMessageAndVersion;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.coordinator.group.modern.MemberState;
import org.apache.kafka.coordinator.group.modern.consumer.*;
import org.apache.kafka.coordinator.group.streams.*;
import org.apache.kafka.common.metadata.*;
import org.apache.kafka.image.*;
import java.util.*;
/** Prints name, key and value of records as Kafka's own classes write them. kafka-4.3.1.txt is its output with
 *  org.apache.kafka:kafka-group-coordinator:4.3.1 and what it depends on in the class path. */
public class Golden {
  static String hex(byte[] b){ if(b==null) return "-"; StringBuilder s=new StringBuilder(); for(byte x:b) s.append(String.format("%02x",x)); return s.toString(); }
  static void p(String name, CoordinatorRecord r){ var s=new GroupCoordinatorRecordSerde(); System.out.println(name+" "+hex(s.serializeKey(r))+" "+hex(s.serializeValue(r))); }
  /** Private there; older than the newest that can be read. */
  static short groupVersion() throws Exception { var f=GroupCoordinatorRecordHelpers.class.getDeclaredField("GROUP_METADATA_VALUE_VERSION"); f.setAccessible(true); return f.getShort(null); }
  public static void main(String[] a) throws Exception {
    Uuid id=new Uuid(0x0123456789abcdefL,0x0011223344556677L);
    p("offset", GroupCoordinatorRecordHelpers.newOffsetCommitRecord("my-group","sizes",7,new OffsetAndMetadata(1234567890123L,OptionalInt.of(5),"note",1700000000000L,OptionalLong.empty(),id)));
    p("offset-plain", GroupCoordinatorRecordHelpers.newOffsetCommitRecord("","t",0,new OffsetAndMetadata(0L,OptionalInt.empty(),"",1700000000000L,OptionalLong.empty(),Uuid.ZERO_UUID)));
    p("offset-expiring", GroupCoordinatorRecordHelpers.newOffsetCommitRecord("g","t",1,new OffsetAndMetadata(9L,OptionalInt.of(3),"m",1700000000000L,OptionalLong.of(1700000002000L),id)));
    p("offset-tombstone", GroupCoordinatorRecordHelpers.newOffsetCommitTombstoneRecord("g","t",1));
    p("group-tombstone", GroupCoordinatorRecordHelpers.newGroupMetadataTombstoneRecord("g"));
    p("beginning", CoordinatorRecord.record(new GroupMetadataKey().setGroup("g"), new ApiMessageAndVersion(new GroupMetadataValue().setProtocol(null).setProtocolType("").setGeneration(0).setLeader(null).setCurrentStateTimestamp(1700000000000L).setMembers(List.of()),groupVersion())));
    p("group", CoordinatorRecord.record(new GroupMetadataKey().setGroup("g"), new ApiMessageAndVersion(new GroupMetadataValue().setProtocol("range").setProtocolType("consumer").setGeneration(3).setLeader("c-00000000-0000-4000-8000-000000000001").setCurrentStateTimestamp(1700000003000L).setMembers(List.of(
      new GroupMetadataValue.MemberMetadata().setMemberId("c-00000000-0000-4000-8000-000000000001").setClientId("c").setClientHost("/127.0.0.1").setRebalanceTimeout(300000).setSessionTimeout(45000).setGroupInstanceId(null).setSubscription(new byte[]{1,2}).setAssignment(new byte[]{3}),
      new GroupMetadataValue.MemberMetadata().setMemberId("i-00000000-0000-4000-8000-000000000002").setClientId("").setClientHost("/127.0.0.1").setRebalanceTimeout(60000).setSessionTimeout(10000).setGroupInstanceId("i").setSubscription(new byte[]{4}).setAssignment(new byte[]{}))),groupVersion())));
    // old versions, to be read
    for (short v=0; v<=4; v++) {
      p("offset-v"+v, CoordinatorRecord.record(new OffsetCommitKey().setGroup("g").setTopic("t").setPartition(2), new ApiMessageAndVersion(new OffsetCommitValue().setOffset(77).setMetadata("m").setCommitTimestamp(1000).setLeaderEpoch(v>=3?6:-1).setExpireTimestamp(v==1?5000:-1),v)));
      var m=new GroupMetadataValue.MemberMetadata().setMemberId("m").setClientId("c").setClientHost("/h").setSessionTimeout(10000).setSubscription(new byte[]{1}).setAssignment(new byte[]{2});
      if(v>=1) m.setRebalanceTimeout(20000); if(v>=3) m.setGroupInstanceId("i");
      p("group-v"+v, CoordinatorRecord.record(new GroupMetadataKey().setGroup("g"), new ApiMessageAndVersion(new GroupMetadataValue().setProtocol("range").setProtocolType("consumer").setGeneration(1).setLeader("m").setCurrentStateTimestamp(v>=2?1234:-1).setMembers(List.of(m)),v)));
    }
    consumerGroups(id);
    streamsGroups(id);
  }
  /** Topic "t" has two partitions: one on racks "b" and "aa", one on rack "b". Topic "u" has one, without a rack. */
  static long hash(Uuid id, String... names) {
    var delta=new MetadataDelta.Builder().setImage(MetadataImage.EMPTY).build();
    delta.replay(new RegisterBrokerRecord().setBrokerId(1).setRack("b"));
    delta.replay(new RegisterBrokerRecord().setBrokerId(2).setRack("aa"));
    delta.replay(new TopicRecord().setName("t").setTopicId(id));
    delta.replay(new PartitionRecord().setTopicId(id).setPartitionId(0).setReplicas(List.of(1,2)));
    delta.replay(new PartitionRecord().setTopicId(id).setPartitionId(1).setReplicas(List.of(1)));
    delta.replay(new TopicRecord().setName("u").setTopicId(new Uuid(0,0x75)));
    delta.replay(new PartitionRecord().setTopicId(new Uuid(0,0x75)).setPartitionId(0).setReplicas(List.of(3)));
    var image=new KRaftCoordinatorMetadataImage(delta.apply(MetadataProvenance.EMPTY));
    var hashes=new HashMap<String,Long>();
    for (String name: names) hashes.put(name, Utils.computeTopicHash(name,image));
    return Utils.computeGroupHash(hashes);
  }
  static void consumerGroups(Uuid id) {
    var m=new ConsumerGroupMember.Builder("m").setInstanceId("i").setRackId("r").setClientId("c").setClientHost("/127.0.0.1").setRebalanceTimeoutMs(300000).setServerAssignorName("range").setSubscribedTopicNames(List.of("t")).setMemberEpoch(2).setPreviousMemberEpoch(0).setAssignedPartitions(Map.of(id,new TreeMap<>(Map.of(0,2,1,2)))).build();
    p("member", GroupCoordinatorRecordHelpers.newConsumerGroupMemberSubscriptionRecord("g",m));
    p("epoch", GroupCoordinatorRecordHelpers.newConsumerGroupEpochRecord("g",2,hash(id,"t")));
    p("target", GroupCoordinatorRecordHelpers.newConsumerGroupTargetAssignmentRecord("g","m",Map.of(id,new TreeSet<>(Set.of(0,1)))));
    p("target-epoch", GroupCoordinatorRecordHelpers.newConsumerGroupTargetAssignmentMetadataRecord("g",2,1700000000000L));
    p("current", GroupCoordinatorRecordHelpers.newConsumerGroupCurrentAssignmentRecord("g",m));
    p("member-regex", GroupCoordinatorRecordHelpers.newConsumerGroupMemberSubscriptionRecord("g",new ConsumerGroupMember.Builder(m).setSubscribedTopicRegex("u.*").build()));
    p("regex", GroupCoordinatorRecordHelpers.newConsumerGroupRegularExpressionRecord("g","u.*",new ResolvedRegularExpression(Set.of("u"),2,1700000000000L)));
    p("epoch-two-topics", GroupCoordinatorRecordHelpers.newConsumerGroupEpochRecord("g",3,hash(id,"t","u")));
    p("current-tombstone", GroupCoordinatorRecordHelpers.newConsumerGroupCurrentAssignmentTombstoneRecord("g","m"));
    p("target-tombstone", GroupCoordinatorRecordHelpers.newConsumerGroupTargetAssignmentTombstoneRecord("g","m"));
    p("member-tombstone", GroupCoordinatorRecordHelpers.newConsumerGroupMemberSubscriptionTombstoneRecord("g","m"));
    p("regex-tombstone", GroupCoordinatorRecordHelpers.newConsumerGroupRegularExpressionTombstone("g","u.*"));
    p("epoch-no-topics", GroupCoordinatorRecordHelpers.newConsumerGroupEpochRecord("g",4,hash(id)));
    p("target-epoch-tombstone", GroupCoordinatorRecordHelpers.newConsumerGroupTargetAssignmentMetadataTombstoneRecord("g"));
    p("topics-tombstone", GroupCoordinatorRecordHelpers.newConsumerGroupSubscriptionMetadataTombstoneRecord("g"));
    p("epoch-tombstone", GroupCoordinatorRecordHelpers.newConsumerGroupEpochTombstoneRecord("g"));
    var range=new ConsumerGroupMemberMetadataValue.ClassicProtocol().setName("range").setMetadata(new byte[]{0,0,0,0,0,1,0,1,'t',-1,-1,-1,-1});
    p("member-classic", GroupCoordinatorRecordHelpers.newConsumerGroupMemberSubscriptionRecord("g",new ConsumerGroupMember.Builder("k").setClientId("c").setClientHost("/127.0.0.1").setRebalanceTimeoutMs(300000).setSubscribedTopicNames(List.of("t")).setClassicMemberMetadata(new ConsumerGroupMemberMetadataValue.ClassicMemberMetadata().setSessionTimeoutMs(10000).setSupportedProtocols(List.of(range))).build()));
    p("current-revoking", GroupCoordinatorRecordHelpers.newConsumerGroupCurrentAssignmentRecord("g",new ConsumerGroupMember.Builder(m).setPreviousMemberEpoch(2).setState(MemberState.UNREVOKED_PARTITIONS).setAssignedPartitions(Map.of(id,Map.of(0,2))).setPartitionsPendingRevocation(Map.of(id,Map.of(1,2))).build()));
  }
  static void streamsGroups(Uuid id) {
    var tasks=Map.of("0",Set.of(0,1),"1",Set.of(0));
    var m=StreamsGroupMember.Builder.withDefaults("m").setRackId("r").setClientId("c").setClientHost("/127.0.0.1").setRebalanceTimeoutMs(30000).setTopologyEpoch(0).setProcessId("m").setUserEndpoint(new StreamsGroupMemberMetadataValue.Endpoint().setHost("h").setPort(80)).setClientTags(Map.of("k","v")).setMemberEpoch(2).setAssignedTasks(new TasksTupleWithEpochs(Map.of("0",Map.of(0,2,1,2),"1",Map.of(0,2)),Map.of(),Map.of())).build();
    var u=new StreamsGroupTopologyValue.TopicInfo().setName("u").setPartitions(1).setReplicationFactor((short)3).setTopicConfigs(List.of(new StreamsGroupTopologyValue.TopicConfig().setKey("k").setValue("v")));
    var reader=new StreamsGroupTopologyValue.Subtopology().setSubtopologyId("1").setRepartitionSourceTopics(List.of(u)).setCopartitionGroups(List.of(new StreamsGroupTopologyValue.CopartitionGroup().setRepartitionSourceTopics(List.of((short)0))));
    p("streams-member", StreamsCoordinatorRecordHelpers.newStreamsGroupMemberRecord("g",m));
    p("streams-topology", StreamsCoordinatorRecordHelpers.newStreamsGroupTopologyRecord("g",new StreamsGroupTopologyValue().setSubtopologies(List.of(new StreamsGroupTopologyValue.Subtopology().setSubtopologyId("0").setSourceTopics(List.of("t")).setRepartitionSinkTopics(List.of("u")),reader))));
    p("streams-epoch", StreamsCoordinatorRecordHelpers.newStreamsGroupMetadataRecord("g",2,hash(id,"t","u"),0,Map.of("num.standby.replicas","0")));
    p("streams-target", StreamsCoordinatorRecordHelpers.newStreamsGroupTargetAssignmentRecord("g","m",new TasksTuple(tasks,Map.of(),Map.of())));
    p("streams-target-epoch", StreamsCoordinatorRecordHelpers.newStreamsGroupTargetAssignmentMetadataRecord("g",2,1700000000000L));
    p("streams-current", StreamsCoordinatorRecordHelpers.newStreamsGroupCurrentAssignmentRecord("g",m));
    p("streams-current-revoking", StreamsCoordinatorRecordHelpers.newStreamsGroupCurrentAssignmentRecord("g",new StreamsGroupMember.Builder(m).setPreviousMemberEpoch(2).setState(org.apache.kafka.coordinator.group.streams.MemberState.UNREVOKED_TASKS).setAssignedTasks(new TasksTupleWithEpochs(Map.of("0",Map.of(0,2),"1",Map.of(0,2)),Map.of(),Map.of())).setTasksPendingRevocation(new TasksTupleWithEpochs(Map.of("0",Map.of(1,2)),Map.of(),Map.of())).build()));
  }
}
