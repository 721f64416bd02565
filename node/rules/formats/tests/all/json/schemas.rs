//! References, flaws and printing.

use flowstone_formats::{Form, Format, Reference, Schema};

use super::{json, rows, schema, validate};

/// A schema, and the name and the text of its reference. Each allows only null.
const REFERENCES: &str = "
{'$ref':'a.json'} | a.json | {'type':'null'}
{'$ref':'./a.json#/definitions/a~1b%20c'} | a.json | {'definitions':{'a/b c':{'type':'null'}}}
{'$ref':'a.json#/$defs/n'} | ./a.json | {'definitions':{'n':{'type':'null'}}}
{'$id':'http://x.test/b/c.json','allOf':[{'$ref':'../a.json'}]} | http://x.test/a.json | {'type':'null'}
{'$id':'http://x.test/b/c.json','allOf':[{'$ref':'/b/a.json'}]} | a.json | {'type':'null'}
{'$ref':'urn:x:a#n'} | any name | {'$id':'urn:x:a','definitions':{'a':{'$id':'#n','type':'null'}}}
{D2020,'$ref':'a#n'} | a | {'$defs':{'a':{'$anchor':'n','type':'null'}}}
{'$id':'urn:x','allOf':[{'$ref':'a'}],'definitions':{'n':true}} | a | {'$id':'urn:x','$ref':'#/definitions/n','definitions':{'n':{'type':'null'}}}
{D4,'allOf':[{'$ref':'n'}],'definitions':{'n':{'id':'n','type':'null'},'unused':{'$ref':'gone'}}} | a | true
";

#[test]
fn a_reference_is_found_by_its_name_its_uri_or_its_anchor() {
    for [text, name, other] in rows(REFERENCES) {
        let references = [Reference { name, text: &json(other) }];
        let schema = Schema::compile(Format::Json, &json(text), &references).expect(text);
        assert!(validate(&schema, "null").is_ok() && validate(&schema, "1").is_err(), "{text}");
    }
}

#[test]
fn a_text_that_is_no_schema_does_not_compile() {
    for [text, message] in rows(
        "{'$ref':'https://example.test/a.json'} | the $ref https://example.test/a.json names no schema
         {'items':{'$ref':'#/definitions/gone'}} | the $ref #/definitions/gone names no schema
         {'title':'a','not':{'$ref':'#/title'}} | the $ref #/title names no schema
         'string' | a JSON schema must be an object or a boolean
         {'type':} | the schema is not JSON: expected a value in line 1",
    ) {
        let why = Schema::compile(Format::Json, &json(text), &[]).unwrap_err().0;
        assert!(why.starts_with(message), "{why}");
    }
}

#[test]
fn a_flawed_schema_is_read_but_is_not_registered_and_passes_nothing() {
    for [text, message] in rows(
        "{'type':'text'} | at #: the keyword type must be null, boolean
         {'not':{'allOf':[true,{'required':true}]}} | at #/not/allOf/1: the keyword required must be an array of strings
         {'exclusiveMinimum':true} | at #: the keyword exclusiveMinimum must be a number
         {D4,'exclusiveMinimum':1} | at #: the keyword exclusiveMinimum must be a boolean
         {D2020,'items':[]} | at #: the keyword items must be a schema
         {'multipleOf':0} | at #: the keyword multipleOf must be a number other than 0
         {'maxLength':1.5} | at #: the keyword maxLength must be an integer
         {'properties':{'a':'string'}} | at #: the member a of properties has the wrong type
         {'pattern':'('} | at #: the pattern ( is invalid: a group does not end",
    ) {
        let schema = schema(text);
        let why = schema.check_new().unwrap_err().0;
        assert!(why.starts_with(message), "{why}");
        assert!(validate(&schema, "1").unwrap_err().cause.starts_with("the schema cannot be checked"));
    }
}

#[test]
fn printing_follows_jackson() {
    let numbers =
        schema("{'enum':[1.50, 1e3, 12.5E-1, 0.000001, 0.0000001, -0, -0.0, 100, 15e-1, -1.5e+2]}");
    let stored = "{'enum':[1.50,1E+3,1.25,0.000001,1E-7,0,0.0,100,1.5,-1.5E+2]}";
    assert_eq!(numbers.text(Form::Stored), json(stored));

    let schema = schema(r"{ 'z': 1, 'a': {'\uff5e': [2, 1], '\ud83d\ude00': '\/\u001f'}, 'z': 3 }");
    assert_eq!(schema.text(Form::Stored), json(r"{'z':3,'a':{'～':[2,1],'😀':'/\u001F'}}"));
    assert_eq!(schema.text(Form::Normalized), json(r"{'a':{'😀':'/\u001F','～':[2,1]},'z':3}"));
    assert!(schema.text(Form::Indented).starts_with(&json("{\n  'z': 3,\n  'a': {\n    '")));
}
