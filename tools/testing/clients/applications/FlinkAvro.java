import java.util.HexFormat;
import org.apache.flink.avro.shaded.org.apache.avro.Schema;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroDeserializationSchema;
import org.apache.flink.formats.avro.registry.confluent.ConfluentRegistryAvroSerializationSchema;

/**
 * Converts values to a schema with Flink's format avro-confluent, which contains Confluent's Java client.
 *
 * <p>Arguments: the registry's URL, the subject of the output, its schema, and the values. The values and the printed lines are hexadecimal.
 */
public final class FlinkAvro {
    public static void main(String[] arguments) throws Exception {
        String url = arguments[0];
        var schema = new Schema.Parser().parse(arguments[2]);
        var reader = ConfluentRegistryAvroDeserializationSchema.forGeneric(schema, url);
        var writer = ConfluentRegistryAvroSerializationSchema.forGeneric(arguments[1], schema, url);
        var hex = HexFormat.of();
        for (int at = 3; at < arguments.length; at++) {
            System.out.println(hex.formatHex(writer.serialize(reader.deserialize(hex.parseHex(arguments[at])))));
        }
    }
}
