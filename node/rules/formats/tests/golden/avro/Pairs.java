import com.fasterxml.jackson.databind.*;
import com.fasterxml.jackson.databind.node.*;
import java.io.PrintStream;
import java.util.*;
import java.util.function.Consumer;
import org.apache.avro.*;

/** Random schemas with small changes, and what Java's Avro says about them. The arguments are a seed and the number of pairs.
 *  pairs.tsv is the output for `1 250`, with org.apache.avro:avro:1.12.1 and what it depends on in the class path.
 *
 *  A line has a reference or nothing, the reader, the writer, a result for each of the two, and the kinds of their
 *  incompatibilities. A result is the hash of the printed schema, with `!` if the strict parser refuses the schema. It is
 *  only `!` if no parser accepts the schema. Such lines are not counted. */
public class Pairs {
  static final ObjectMapper JSON = new ObjectMapper();
  static final String[] PRIMITIVES = {"null", "boolean", "int", "long", "float", "double", "bytes", "string"};
  static final String[] NUMBERS = {"0", "-0", "7", "1.50", "1e7", "1E-4", "0.1", "2147483648", "-2.5e300", "0.001", "5e-324"};
  static Random random;
  static final List<String> defined = new ArrayList<>();

  @SafeVarargs static <T> T one(T... of) { return of[random.nextInt(of.length)]; }
  static boolean oneIn(int n) { return random.nextInt(n) == 0; }
  static JsonNode text(String text) { return TextNode.valueOf(text); }
  static JsonNode raw(String json) { return new POJONode(new com.fasterxml.jackson.databind.util.RawValue(json)); }
  static ObjectNode typed(String type) { return JSON.createObjectNode().put("type", type); }
  static String typeName() { return one("A", "B", "C", "D", "map"); }
  static String fieldName() { return one("a", "b", "c", "d", "e", "f"); }
  static String namespace() { return one("", "x", "x", "x.y"); }

  static ObjectNode decorated(ObjectNode node) {
    if (oneIn(12)) node.put("doc", one("", "\"\u00e9\"\n\u001f/", "d"));
    if (oneIn(12)) node.set(one("z", "connect.name", "size"), raw(one("{\"b\":[1.0e0],\"a\":null}", "\"p\"", one(NUMBERS))));
    if (!oneIn(4)) return node;
    List<String> names = new ArrayList<>();
    node.fieldNames().forEachRemaining(names::add);
    Collections.shuffle(names, random);
    for (String name : names) node.set(name, node.remove(name));
    return node;
  }

  static JsonNode type(int depth, String space, int kind) {
    if (kind < 4 || depth == 0 && kind > 8) return text(one(PRIMITIVES));
    if (kind == 4) {
      ObjectNode node = typed(one("int", "long", "bytes", "string"));
      if (!oneIn(4)) node.put("logicalType", one("date", "timestamp-millis", "uuid", "decimal", "decimal"));
      if (node.path("logicalType").asText().equals("decimal")) node.put("scale", random.nextInt(4)).put("precision", 2);
      return decorated(node);
    }
    if (kind <= 6) {
      if (defined.isEmpty()) return text(one(PRIMITIVES));
      String name = defined.get(random.nextInt(defined.size()));
      return text(name.startsWith(space + ".") && name.lastIndexOf('.') == space.length() ? name.substring(space.length() + 1) : name);
    }
    if (kind == 9) return decorated(typed("array").set("items", type(depth - 1, space)));
    if (kind == 10) return decorated(typed("map").set("values", type(depth - 1, space)));
    if (kind == 11 || kind == 12 || kind == 13) {
      ArrayNode union = JSON.createArrayNode();
      if (oneIn(2)) union.add("null");
      for (int left = 1 + random.nextInt(3); left > 0; left--) union.add(type(depth - 1, space, one(0, 5, 7, 8, 9, 10, 14, 14, 14)));
      return union;
    }
    ObjectNode node = typed(kind == 7 ? "enum" : kind == 8 ? "fixed" : oneIn(15) ? "error" : "record");
    String name = typeName(), own = oneIn(3) ? namespace() : space, full = own.isEmpty() ? name : own + "." + name;
    if (defined.contains(full)) return text(full);
    defined.add(full);
    node.put("name", oneIn(4) ? full : name);
    if (!own.equals(space)) node.put("namespace", own);
    if (oneIn(8)) node.putArray("aliases").add(typeName()).add("x." + typeName());
    if (kind == 8) node.put("size", one(1, 2, 16));
    else if (kind == 7) node.putArray("symbols").add("P").add(one("Q", "R"));
    else {
      ArrayNode fields = node.putArray("fields");
      int first = random.nextInt(3);
      for (int at = random.nextInt(4); at > 0; at--) fields.add(field("" + (char) ('a' + first + at), depth - 1, own));
    }
    if (kind == 7 && oneIn(4)) node.put("default", "P");
    return decorated(node);
  }

  static JsonNode type(int depth, String space) { return type(depth, space, random.nextInt(17)); }

  static ObjectNode field(String name, int depth, String space) {
    JsonNode type = type(depth, space);
    ObjectNode field = JSON.createObjectNode().put("name", name).set("type", type);
    if (oneIn(3)) field.set("default", raw(defaultOf(oneIn(8) ? text(one(PRIMITIVES)) : type)));
    if (oneIn(15)) field.put("order", one("ascending", "DESCENDING", "ignore"));
    if (oneIn(20)) field.putArray("aliases").add("z").add(fieldName());
    return decorated(field);
  }

  static String defaultOf(JsonNode type) {
    if (type.isArray()) return defaultOf(type.get(random.nextInt(type.size())));
    return switch (type.isObject() ? type.get("type").asText() : type.asText()) {
      case "null" -> "null";
      case "boolean" -> "true";
      case "int", "long" -> one("1", "-0", "2147483648");
      case "float", "double" -> one(one(NUMBERS), one(NUMBERS), "\"NaN\"", "\"2.50\"");
      case "array" -> type.isObject() && oneIn(2) ? "[" + defaultOf(type.get("items")) + "]" : "[]";
      case "map" -> type.isObject() && oneIn(2) ? "{\"k\":" + defaultOf(type.get("values")) + "}" : "{}";
      case "record", "error" -> {
        StringJoiner members = new StringJoiner(",", "{", "}");
        for (JsonNode field : type.get("fields")) if (!oneIn(4)) members.add(field.get("name") + ":" + defaultOf(field.get("type")));
        yield members.toString();
      }
      default -> one("\"P\"", "\"\\u00ff\"");
    };
  }

  /** Collects each change that can be made to a type or within it. */
  static void changes(JsonNode type, Consumer<JsonNode> replace, List<Runnable> all) {
    all.add(() -> replace.accept(oneIn(2) ? JSON.createArrayNode().add("null").add(type) : type(1, "")));
    if (type.isTextual()) all.add(() -> replace.accept(text(one("int", "long", "float", "double", "bytes", "string"))));
    if (type instanceof ArrayNode union) {
      listChanges(union, () -> union.add(type(1, "")), all);
      if (!union.isEmpty()) all.add(() -> replace.accept(union.get(random.nextInt(union.size()))));
      for (int at = 0; at < union.size(); at++) { int place = at; changes(union.get(at), it -> union.set(place, it), all); }
    }
    if (!(type instanceof ObjectNode node)) return;
    for (String inner : List.of("items", "values")) if (node.has(inner)) changes(node.get(inner), it -> node.set(inner, it), all);
    if (node.has("name")) {
      all.add(() -> rename(node, oneIn(10) ? one("1A", "A-B", "int", "x..A") : typeName()));
      all.add(() -> node.put("namespace", oneIn(10) ? "x-y" : namespace()));
    }
    if (node.path("type").asText().equals("fixed")) all.add(() -> node.put("size", one(1, 2)));
    if (node.get("symbols") instanceof ArrayNode symbols) {
      listChanges(symbols, () -> symbols.add(one("Q", "R", "S", "S", "\u00e9")), all);
      all.add(() -> node.put("default", one("P", "P", "Q")));
    }
    if (!(node.get("fields") instanceof ArrayNode fields)) return;
    for (int twice = 0; twice < 2; twice++) listChanges(fields, () -> fields.add(field(one("g", "h", fieldName()), 1, "")), all);
    for (JsonNode it : fields) {
      ObjectNode field = (ObjectNode) it;
      all.add(() -> { if (field.remove("default") == null) rename(field, fieldName()); });
      changes(field.get("type"), other -> field.set("type", other), all);
    }
  }

  static void listChanges(ArrayNode list, Runnable add, List<Runnable> all) {
    all.add(add);
    if (list.size() > 1) all.add(() -> { JsonNode removed = list.remove(random.nextInt(list.size())); if (oneIn(3)) list.add(removed); });
  }

  static void rename(ObjectNode node, String name) {
    if (!oneIn(3)) node.putArray("aliases").add(node.get("name"));
    node.put("name", name);
  }

  /** Parses as Confluent's registry does. Returns the references and then the schema, or null. */
  static List<Schema> parse(String reference, String text, boolean isNew) {
    Schema.Parser parser = new Schema.Parser(isNew ? NameValidator.STRICT_VALIDATOR : NameValidator.NO_VALIDATION).setValidateDefaults(isNew);
    try {
      return reference.isEmpty() ? List.of(parser.parse(text)) : List.of(parser.parse(reference), parser.parse(text));
    } catch (RuntimeException | StackOverflowError refused) {
      return null;
    }
  }

  static Schema last(List<Schema> parsed) { return parsed.get(parsed.size() - 1); }

  @SuppressWarnings("deprecation")
  static String result(String reference, String text, List<Schema> parsed) {
    if (parsed == null) return "!";
    String printed = last(parsed).toString(parsed.subList(0, parsed.size() - 1), false);
    return Integer.toHexString(printed.hashCode()) + (parse(reference, text, true) == null ? "!" : "");
  }

  static String kinds(Schema reader, Schema writer) {
    Set<String> kinds = new TreeSet<>();
    try {
      for (var it : SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getResult().getIncompatibilities()) kinds.add("" + it.getType());
    } catch (AvroRuntimeException thrown) {
      return "EXCEPTION";
    }
    return String.join(",", kinds);
  }

  public static void main(String[] arguments) throws Exception {
    random = new Random(Long.parseLong(arguments[0]));
    PrintStream out = new PrintStream(new java.io.BufferedOutputStream(System.out), false, "UTF-8");
    for (int left = Integer.parseInt(arguments[1]); left > 0; ) {
      defined.clear();
      String reference = oneIn(8) ? JSON.writeValueAsString(type(2, "", 14)) : "";
      JsonNode first = type(2 + random.nextInt(3), "", one(9, 11, 14, 14, 14, 14));
      JsonNode[] second = {first.deepCopy()};
      for (int count = one(1, 1, 2, 3); count > 0; count--) {
        List<Runnable> all = new ArrayList<>();
        changes(second[0], it -> second[0] = it, all);
        all.get(random.nextInt(all.size())).run();
      }
      List<String> texts = Arrays.asList(JSON.writeValueAsString(first), JSON.writeValueAsString(second[0]));
      Collections.shuffle(texts, random);
      if (!reference.isEmpty() && parse("", reference, true) == null) continue;
      List<Schema> reader = parse(reference, texts.get(0), false), writer = parse(reference, texts.get(1), false);
      boolean isPair = reader != null && writer != null;
      if (isPair) left--; else if (!oneIn(4)) continue;
      out.println(String.join("\t", reference, texts.get(0), texts.get(1), result(reference, texts.get(0), reader),
          result(reference, texts.get(1), writer), isPair ? kinds(last(reader), last(writer)) : "-"));
    }
    out.flush();
  }
}
