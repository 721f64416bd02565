import java.net.InetAddress;
import java.util.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.metrics.Metrics;
import org.apache.kafka.common.metrics.internals.PluginMetricsImpl;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.security.auth.*;
import org.apache.kafka.metadata.authorizer.*;
import org.apache.kafka.server.authorizer.*;

/** Random ACLs, and what Kafka's StandardAuthorizer says about each question. kafka-4.3.1.txt is its output with
 *  org.apache.kafka:kafka-metadata:4.3.1 and what it depends on in the class path. The questions and their order are
 *  those of ../kafka.rs: a line has allow.everyone.if.no.acl.found, the ACLs, and a bit for each answer. */
public class Verdicts {
  static final String[] NAMES = {"a", "ab", "abc", "b", "h", "*"};
  static final String[] PRINCIPALS = {"User:a", "User:b", "Group:a"};
  static final String[] HOSTS = {"10.0.0.1", "0:0:0:0:0:0:0:1"};
  static final ResourceType[] TYPES = {ResourceType.TOPIC, ResourceType.GROUP};
  static final AclOperation[] OPERATIONS = {AclOperation.READ, AclOperation.WRITE, AclOperation.DESCRIBE, AclOperation.ALTER_CONFIGS, AclOperation.DESCRIBE_CONFIGS};
  static final Random RANDOM = new Random(1);

  record Context(KafkaPrincipal principal, InetAddress clientAddress) implements AuthorizableRequestContext {
    public String listenerName() { return "L"; }
    public SecurityProtocol securityProtocol() { return SecurityProtocol.PLAINTEXT; }
    public int requestType() { return 0; }
    public int requestVersion() { return 0; }
    public String clientId() { return ""; }
    public int correlationId() { return 0; }
  }

  @SafeVarargs static <T> T one(T... of) { return of[RANDOM.nextInt(of.length)]; }

  public static void main(String[] arguments) throws Exception {
    for (int line = 0; line < 150; line++) {
      boolean open = RANDOM.nextBoolean();
      StandardAuthorizer authorizer = new StandardAuthorizer();
      authorizer.configure(Map.of("super.users", "Group:a;User:root", "allow.everyone.if.no.acl.found", "" + open));
      authorizer.withPluginMetrics(new PluginMetricsImpl(new Metrics(), Map.of()));
      authorizer.completeInitialLoad();
      StringBuilder acls = new StringBuilder();
      for (int i = RANDOM.nextInt(7); i > 0; i--) {
        StandardAcl acl = new StandardAcl(one(ResourceType.TOPIC, ResourceType.TOPIC, ResourceType.GROUP), one(NAMES), one(PatternType.LITERAL, PatternType.PREFIXED),
          one("User:a", "User:b", "User:*"), one("*", "*", "10.0.0.1", "0:0:0:0:0:0:0:1", "localhost"),
          one(AclOperation.ALL, AclOperation.READ, AclOperation.WRITE, AclOperation.DESCRIBE, AclOperation.ALTER_CONFIGS, AclOperation.DELETE, AclOperation.CREATE),
          one(AclPermissionType.ALLOW, AclPermissionType.ALLOW, AclPermissionType.DENY));
        authorizer.addAcl(Uuid.randomUuid(), acl);
        acls.append(acls.isEmpty() ? "" : ";").append(acl.resourceType().code()).append(',').append(acl.resourceName()).append(',').append(acl.patternType().code())
          .append(',').append(acl.principal()).append(',').append(acl.host()).append(',').append(acl.operation().code()).append(',').append(acl.permissionType().code());
      }
      StringBuilder answers = new StringBuilder();
      for (String principal : PRINCIPALS) for (String host : HOSTS) {
        String[] parts = principal.split(":");
        Context context = new Context(new KafkaPrincipal(parts[0], parts[1]), InetAddress.getByName(host));
        for (ResourceType type : TYPES) for (AclOperation operation : OPERATIONS) {
          for (String name : NAMES) {
            Action action = new Action(operation, new ResourcePattern(type, name, PatternType.LITERAL), 1, false, false);
            answers.append(authorizer.authorize(context, List.of(action)).get(0) == AuthorizationResult.ALLOWED ? 1 : 0);
          }
          answers.append(authorizer.authorizeByResourceType(context, operation, type) == AuthorizationResult.ALLOWED ? 1 : 0);
        }
      }
      StringBuilder hex = new StringBuilder();
      for (int at = 0; at < answers.length(); at += 4) hex.append(Integer.toHexString(Integer.parseInt(answers.substring(at, at + 4), 2)));
      System.out.println((open ? 1 : 0) + " " + (acls.isEmpty() ? "-" : acls) + " " + hex);
    }
  }
}
