import java.util.*;
import org.apache.kafka.common.security.kerberos.*;

/** Rules, a Kerberos name, and the user that Kafka 4.3.1 makes of it, or "!" if it makes none. kafka-kerberos-names.txt is its output. */
public class KerberosNames {
  public static void main(String[] args) {
    String[] all = {
      "DEFAULT", "RULE:[1:$1]", "RULE:[1:$1@$0]", "RULE:[2:$1]/L,DEFAULT", "RULE:[2:$2.$1]U", "RULE:[1:$1@$0](.*@OTHER.COM)s/@.*//,DEFAULT",
      "RULE:[1:$1](App\\..*)s/App\\.(.*)/$1/g,RULE:[2:$1](App\\..*)s/App\\.(.*)/$1/g/U", "RULE:[2:$1-$2]s/[aeiou]/_/", "RULE:[2:$1-$2]s/[aeiou]/_/g",
      "RULE:[1:$1](an)", "RULE:[1:$1]s/\\w*/x/gL", "RULE:[2:$1/$2],DEFAULT", "default", "DEFAULT/L", "RULE:[1:$1]s/a/b", "RULE:[1:$1]((a|b).*)", "RULE:[:$1]",
    };
    String[] names = {
      "anna", "anna@EXAMPLE.COM", "anna@example.com", "Ben@OTHER.COM", "Kafka/host.example.com@EXAMPLE.COM", "kafka/a@OTHER.COM", "App.Shop@OTHER.COM",
      "App.Shop/h@EXAMPLE.COM", "a/b/c@EXAMPLE.COM", "a\\@b@EXAMPLE.COM",
    };
    for (String rules : all) {
      for (String name : names) {
        String user;
        try {
          user = KerberosShortNamer.fromUnparsedRules("EXAMPLE.COM", List.of(rules.split(","))).shortName(KerberosName.parse(name));
        } catch (Exception refused) {
          user = "!";
        }
        System.out.println(rules + " " + name + " " + user);
      }
    }
  }
}
