import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.TreeSet;
import org.apache.kafka.common.config.ConfigDef;

/** Prints the configuration keys that the Kafka jars on the class path define: scope, name, type and default, separated by tabs. */
public class ConfigKeys {
    /** Each class with its scope. A release may lack a class. */
    static final String[][] DEFINITIONS = {
        {"server", "org.apache.kafka.server.config.AbstractKafkaConfig"},
        {"server", "org.apache.kafka.server.config.QuotaConfig#brokerQuotaConfigs"},
        {"server", "org.apache.kafka.server.config.QuotaConfigs#brokerQuotaConfigs"},
        {"topic", "org.apache.kafka.storage.internals.log.LogConfig#configDefCopy"},
        {"group", "org.apache.kafka.coordinator.group.GroupConfig"},
        {"plugin", "org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManagerConfig"},
    };

    /** These classes read keys of the server's file without a ConfigDef. Their constants that end in _CONFIG are the keys. */
    static final String[] READERS = {
        "org.apache.kafka.common.metrics.JmxReporter",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "org.apache.kafka.common.config.AbstractConfig",
    };

    static final TreeSet<String> lines = new TreeSet<>();

    public static void main(String[] arguments) throws Exception {
        for (String[] definition : DEFINITIONS) {
            String[] name = definition[1].split("#");
            Class<?> type;
            try {
                type = Class.forName(name[0]);
            } catch (ClassNotFoundException missing) {
                continue;
            }
            if (name.length > 1) {
                Method method = type.getDeclaredMethod(name[1]);
                method.setAccessible(true);
                add(definition[0], (ConfigDef) method.invoke(null));
                continue;
            }
            for (Field field : type.getDeclaredFields()) {
                if (constant(field) instanceof ConfigDef keys) add(definition[0], keys);
            }
        }
        for (String reader : READERS) {
            for (Field field : Class.forName(reader).getDeclaredFields()) {
                boolean isKey = field.getName().matches(".*_CONFIG(_ALIAS)?");
                if (isKey && constant(field) instanceof String key) lines.add("read\t" + key + "\tSTRING\tnull");
            }
        }
        lines.forEach(System.out::println);
    }

    static Object constant(Field field) throws IllegalAccessException {
        field.setAccessible(true);
        return Modifier.isStatic(field.getModifiers()) ? field.get(null) : null;
    }

    static void add(String scope, ConfigDef keys) {
        for (ConfigDef.ConfigKey key : keys.configKeys().values()) {
            String value = key.hasDefault() ? ConfigDef.convertToString(key.defaultValue, key.type) : null;
            lines.add(String.join("\t", scope, key.name, key.type.name(), "".equals(value) ? "empty" : value));
        }
    }
}
