//! Validating and encoding values. The tests of flowstone-protect encode what `--decode` prints.

use flowstone_formats::Payload;

use super::{json, record, schema, validate, with_field};

#[test]
fn each_fault_of_a_value_is_found() {
    const INTS: &str = "{'type':'array','items':'int'}";
    const NULLS: &str = "{'type':'array','items':'null'}";
    let cases: &[(&str, &[u8], &[u8], &str)] = &[
        ("'boolean'", b"\x01", b"\x02", "a boolean must be 0 or 1"),
        ("'int'", b"\xff\xff\xff\xff\x0f", b"\x80\x80\x80\x80\x10", "does not fit into an int"),
        ("'int'", b"\x80\0", b"\x80\x80\x80\x80\x80\0", "does not fit into an int"),
        (
            "'long'",
            b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
            b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02",
            "does not fit into a long",
        ),
        ("'double'", b"12345678", b"1234567", "ends too early"),
        ("'null'", b"", b"\0", "bytes follow the end"),
        ("'string'", b"\x04\xc3\xa9", b"\x02\xc3", "not valid UTF-8"),
        ("'bytes'", b"\x02\xff", b"\x01", "the length is negative"),
        ("{'type':'enum','name':'E','symbols':['A']}", b"\0", b"\x02", "no symbol"),
        ("['null','int']", b"\x02\x02", b"\x01", "no branch"),
        (INTS, b"\x03\x04\x02\x02\x02\x02\0", b"\x03\x06\x02\x02\0", "the size that it declares"),
        (INTS, b"\0", b"\x02\x02", "ends too early"),
        (NULLS, b"\xfe\x7f\0", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\0\0", "too many items"),
        ("{'type':'map','values':'null'}", b"\x02\x02k\0", b"\x02\x02\xff\0", "not valid UTF-8"),
    ];
    for (of, valid, invalid, why) in cases {
        let schema = schema(&with_field(of));
        assert_eq!(validate(&schema, valid), Ok(()), "{of}");
        assert!(validate(&schema, invalid).unwrap_err().cause.contains(why), "{of}");
    }
    assert_eq!(validate(&schema("'bytes'"), b"\x01 has no length"), Ok(()));
}

#[test]
fn the_error_has_the_path_and_no_data() {
    let item = record("Item", "{'name':'tags','type':{'type':'map','values':['null','boolean']}}");
    let schema = schema(&with_field(&format!("{{'type':'array','items':{item}}}")));
    let error = validate(&schema, b"\x02\x02\x0cSECRET\x02\x07\0\0").unwrap_err();
    assert_eq!(error.to_string(), "field f[].tags.*: a boolean must be 0 or 1");
}

#[test]
fn the_record_name_is_that_of_the_written_branch() {
    let name = |text: &str, bytes| {
        schema(text).record_name(Payload { indexes: &[], bytes }).map(str::to_owned)
    };
    let union = format!("['int',{},{}]", record("a.A", ""), record("B", ""));
    assert_eq!(name(&record("a.A", ""), b"").unwrap(), "a.A");
    assert_eq!(name(&union, b"\x04").unwrap(), "B");
    assert_eq!([&b"\0\0"[..], b"\x06", b""].map(|bytes| name(&union, bytes)), [None, None, None]);
    assert_eq!(name("{'type':'fixed','name':'F','size':0}", b""), None);
}

fn encode(of: &str, value: &str) -> Result<Vec<u8>, String> {
    let value = json(&format!("{{'f':{value}}}"));
    schema(&with_field(of)).encode(&value, None).map_err(|why| why.0)
}

fn logical(of: &str, name: &str) -> String {
    format!("{{'type':'{of}','logicalType':'{name}'}}")
}

const MONEY: &str = "{'type':'bytes','logicalType':'decimal','precision':4,'scale':2}";

#[test]
fn values_are_encoded() {
    let fixed = MONEY.replace("'bytes'", "'fixed','name':'F','size':3");
    let cases: &[(&str, &str, &[u8])] = &[
        ("'long'", "-9223372036854775808", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
        ("'float'", "'-Infinity'", b"\0\0\x80\xff"),
        ("'float'", "2", b"\0\0\0\x40"),
        ("'bytes'", "'/w=='", b"\x02\xff"),
        ("{'type':'map','values':'int'}", "{'b':1,'a':2}", b"\x04\x02b\x02\x02a\x04\0"),
        (&logical("int", "date"), "'1969-12-31'", b"\x01"),
        (&logical("int", "time-millis"), "'00:00:00.01'", b"\x14"),
        (&logical("long", "timestamp-micros"), "'1970-01-01T01:30:00.000002+01:30'", b"\x04"),
        (&logical("long", "timestamp-millis"), "3", b"\x06"),
        (&logical("bytes", "big-decimal"), "'-12E2'", b"\x06\x02\xf4\x03"),
        (MONEY, "'1.28'", b"\x04\0\x80"),
        (MONEY, "-1.280", b"\x02\x80"),
        (MONEY, "'-0'", b"\x02\0"),
        (&fixed, "'-1'", b"\xff\xff\x9c"),
        ("['int','long']", "2147483648", b"\x02\x80\x80\x80\x80\x10"),
        ("['double','long']", "1", b"\x02\x02"),
        ("['float','double']", "0.30000000000000004", b"\x02\x34\x33\x33\x33\x33\x33\xd3\x3f"),
        ("['int','long']", "{'long':1}", b"\x02\x02"),
        ("['int','long']", "{'@long':1}", b"\x02\x02"),
        ("['string','bytes']", "{'@bytes':'/w=='}", b"\x02\x02\xff"),
    ];
    for (of, value, bytes) in cases {
        assert_eq!(encode(of, value).as_deref(), Ok(*bytes), "{of} {value}");
    }
    assert_eq!(schema("'bytes'").encode("\"/w==\"", None).unwrap(), b"\xff");
}

#[test]
fn no_value_is_changed_to_fit() {
    let timestamp = logical("long", "timestamp-millis");
    for (of, value) in [
        ("'int'", "2147483648"),
        ("'long'", "1.5"),
        ("'long'", "'1'"),
        ("'float'", "16777217"),
        ("'float'", "1e39"),
        ("'double'", "1e-400"),
        ("'string'", "1"),
        ("{'type':'fixed','name':'F','size':2}", "'/w=='"),
        ("{'type':'enum','name':'E','symbols':['A'],'default':'A'}", "'B'"),
        (MONEY, "'1.234'"),
        (MONEY, "'1234'"),
        (MONEY, "'1E9223372036854775807'"),
        (&logical("int", "date"), "'2026-02-29'"),
        (&logical("int", "date"), "'2026-02-01T12:00:00'"),
        (&logical("int", "time-millis"), "'23:59:60'"),
        (&timestamp, "'2026-03-01T12:00:00'"),
        (&timestamp, "'2026-03-01T12:00:00.0001Z'"),
        (&logical("long", "local-timestamp-millis"), "'2026-03-01T12:00:00Z'"),
        (&logical("long", "timestamp-nanos"), "'2300-01-01T00:00:00Z'"),
    ] {
        let result = encode(of, value);
        assert!(
            result.as_ref().is_err_and(|it| it.starts_with("field f: expected ")),
            "{value}: {result:?}"
        );
    }
}

#[test]
fn a_missing_field_takes_its_default() {
    let fields =
        "{'name':'a','type':'int'}, {'name':'b','type':['null','bytes'],'default':'\\u00ff'},
        {'name':'c','type':'int','default':'old'}";
    let of = format!("['null',{}]", record("S", fields));
    assert_eq!(encode(&of, "{'c':2,'a':1}").unwrap(), b"\x02\x02\x02\x02\xff\x04");
    for (value, why) in [
        ("{'c':2}", "field f: the field a is missing, and has no default"),
        ("{'a':1}", "field f: the field c is missing, and its default does not fit its type"),
        ("{'a':1,'c':2,'d':3}", "field f: record S has no field d"),
        ("{'S':{'a':true,'c':2}}", "field f.a: expected a number that fits the type int"),
        ("1", "field f: expected null, or record S"),
    ] {
        assert_eq!(encode(&of, value).unwrap_err(), why);
    }
}

#[test]
fn one_of_two_records_is_never_guessed() {
    let id = "{'name':'id','type':'int'}";
    let longer = record("a.Moved", &format!("{id},{{'name':'to','type':'int','default':0}}"));
    let events = format!("[{longer},{},{}]", record("a.Opened", id), record("a.Closed", id));
    let events = schema(&events);
    let encode = |value: &str, name| events.encode(&json(value), name).map_err(|why| why.0);
    assert!(encode("{'id':1}", None).unwrap_err().contains("both a.Opened and a.Closed"));
    assert_eq!(encode("{'id':1,'to':1}", None).unwrap(), b"\0\x02\x02");
    assert_eq!(encode("{'a.Closed':{'id':1}}", None).unwrap(), b"\x04\x02");
    assert_eq!(encode("{'id':1}", Some("a.Closed")).unwrap(), b"\x04\x02");
    assert_eq!(encode("{'id':1}", Some("Moved")).unwrap(), b"\0\x02\0");
    assert!(encode("{'id':1,'to':1}", Some("a.Closed")).unwrap_err().contains("no field to"));
    assert_eq!(encode("{'id':1}", Some("Lost")).unwrap_err(), "the schema has no record Lost");
}

#[test]
fn avros_json_encoding_is_read_as_specified_or_refused() {
    let wide = MONEY.replace("'precision':4", "'precision':5");
    let money = format!("['null',{wide}]");
    let beside = record("S", "{'name':'a','type':'bytes'},{'name':'b','type':['null','int']}");
    let cases: &[(&str, &str, &[u8])] = &[
        (&money, "{'bytes':'09'}", b"\x02\x0409"),
        (&money, "{'bytes':'12'}", b"\x02\x0412"),
        (&wide, "'09'", b"\x0409"),
        ("['null','bytes']", "{'bytes':'test'}", b"\x02\x08test"),
        ("['null','bytes']", "{'bytes':'\\u00ff'}", b"\x02\x02\xff"),
        (&beside, "{'a':'test','b':{'int':1}}", b"\x08test\x02\x02"),
        ("['string',{'type':'map','values':'string'}]", "{'string':''}", b"\0\0"),
    ];
    for (of, value, bytes) in cases {
        assert!(encode(of, value).unwrap_err().ends_with("add --avro-json"), "{of} {value}");
        let flowstone_formats::Schema::Avro(schema) = schema(&with_field(of)) else { panic!() };
        let specified = schema.encode_avro_json(&json(&format!("{{'f':{value}}}")));
        assert_eq!(specified.as_deref(), Ok(*bytes), "{of} {value}");
    }
}

#[test]
fn a_value_with_one_meaning_needs_no_option() {
    let beside = |of: &str| {
        record("S", &format!("{{'name':'a','type':['int','long']}},{{'name':'b','type':{of}}}"))
    };
    let cases: &[(&str, &str, &[u8])] = &[
        // As characters, these decimals exceed the precision, or are malformed.
        (&beside(MONEY), "{'a':{'long':1},'b':'12.50'}", b"\x02\x02\x04\x04\xe2"),
        (MONEY, "'01'", b"\x02\x64"),
        (
            &beside(&logical("bytes", "big-decimal")),
            "{'a':{'int':1},'b':'2'}",
            b"\0\x02\x06\x02\x02\0",
        ),
        // Avro's JSON encoding would name the second branch too.
        (&beside("['null','bytes']"), "{'a':{'long':1},'b':'/w=='}", b"\x02\x02\x02\x02\xff"),
        ("['null',{'type':'map','values':'int'}]", "{'@map':1}", b"\x02\x02\x08@map\x02\0"),
    ];
    for (of, value, bytes) in cases {
        assert_eq!(encode(of, value).as_deref(), Ok(*bytes), "{of} {value}");
    }
}
