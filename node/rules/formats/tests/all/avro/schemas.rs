//! Parsing, the rules for new schemas, and printing.

use flowstone_formats::Form;

use super::{compile, json, record, schema, with_field};

#[test]
fn the_stored_text_has_the_order_and_the_numbers_of_java() {
    let text = "{'aliases':['a.Old','b.Old'], 'z':1e7, 'fields':[
        {'p':0.00010, 'aliases':['g'], 'order':'DESCENDING', 'default':'1.50', 'doc':'é\\u001f', 'type':{'type':'double'}, 'name':'f'},
        {'name':'e', 'type':{'default':'X', 'symbols':['X'], 'name':'E', 'namespace':'', 'type':'enum'}},
        {'name':'r', 'type':['null', 'a.R'], 'order':'ascending'}], 'name':'a.R', 'namespace':'lost', 'type':'error'}";
    let stored = "{'type':'error','name':'R','namespace':'a','fields':[\
        {'name':'f','type':'double','doc':'é\\u001F','default':1.5,'order':'descending','aliases':['g'],'p':1.0E-4},\
        {'name':'e','type':{'type':'enum','name':'E','namespace':'','symbols':['X'],'default':'X'}},\
        {'name':'r','type':['null','R']}],'z':1.0E7,'aliases':['Old','b.Old']}";
    assert_eq!(schema(text).text(Form::Stored), json(stored));
    assert_eq!(schema("{'type':'string','doc':'d'}").text(Form::Stored), json("'string'"));
    assert!(schema(text).text(Form::Indented).contains("\n      \"name\": \"f\",\n"));
}

#[test]
fn normalization_sorts_all_but_the_properties_of_a_valid_logical_type() {
    for (text, normal) in [
        ("{'type':'int','z':{'b':1,'a':2},'a':0}", "{'type':'int','a':0,'z':{'a':2,'b':1}}"),
        ("{'type':'int','a':0,'logicalType':'date'}", "{'type':'int','logicalType':'date','a':0}"),
        (
            "{'type':'long','logicalType':'date','a':0}",
            "{'type':'long','a':0,'logicalType':'date'}",
        ),
        (
            "{'type':'bytes','scale':0,'a':0,'precision':4,'logicalType':'decimal'}",
            "{'type':'bytes','logicalType':'decimal','precision':4,'a':0,'scale':0}",
        ),
        (
            "['null','double'],'default':1,'aliases':['b','a']",
            "['null','double'],'default':1.0,'aliases':['a','b']",
        ),
        (
            "{'type':'error','name':'E','doc':'','fields':[]}",
            "{'type':'record','name':'E','fields':[]}",
        ),
    ] {
        assert_eq!(schema(&with_field(text)).text(Form::Normalized), json(&with_field(normal)));
    }
}

#[test]
fn a_referenced_type_stays_a_name() {
    let inner = "{'type':'fixed','name':'Id','size':2}";
    let customer = record("a.Customer", &format!("{{'name':'id','type':{inner}}}"));
    let stored = |text: &str| compile(text, &[&customer, &customer]).unwrap().text(Form::Stored);
    assert_eq!(stored("['null', 'a.Customer']"), json("['null','a.Customer']"));
    assert_eq!(stored(&format!("[{customer}]")), json("['a.Customer']"));
    // Java defines an inner type of a reference again, and accepts that text.
    let again = stored("'a.Id'");
    assert_eq!(again, json("{'type':'fixed','name':'Id','namespace':'a','size':2}"));
    assert_eq!(stored(&again), again);
    let other = compile(&again.replace('2', "3"), &[&customer]).unwrap_err();
    assert_eq!(other.0, "type a.Id: the name has two different definitions");
    assert!(compile("'int'", &["{"]).unwrap_err().0.starts_with("reference other: "));
}

#[test]
fn comments_and_later_definitions_are_read() {
    let text = "// a 'line\n[ /* é // */ 'E', {'type':'enum','name':'E','doc':'/* \\' // \\\\','symbols':[]}/**/]";
    let stored = "[{'type':'enum','name':'E','doc':'/* \\' // \\\\','symbols':[]},'E']";
    assert_eq!(schema(text).text(Form::Stored), json(stored));
    assert!(compile("/* a\n */\n'int' /*", &[]).unwrap_err().0.contains("line 3"));
}

#[test]
fn a_schema_without_a_clear_encoding_is_refused_with_the_place() {
    for (of, why) in [
        ("'Lost'", "field f of R: the type Lost is not defined"),
        ("{'type':'array'}", "field f of R: \"items\" is missing"),
        ("7", "field f of R: a type must be a name"),
        ("{'type':'fixed','name':'F','size':-1}", "type F: \"size\" must be a number"),
        ("{'type':'enum','name':'E','symbols':[1]}", "type E: \"symbols\" must be an array"),
        ("{'type':'record','fields':[]}", "field f of R: each record needs a string as \"name\""),
        (&record("R", ""), "type R: the name has two different definitions"),
    ] {
        let error = compile(&with_field(of), &[]).unwrap_err().0;
        assert!(error.starts_with(why), "{error}");
    }
}

#[test]
fn an_old_invalid_schema_compiles_but_is_not_new() {
    for (of, why) in [
        ("'string','default':null", "field f of R: the default is null"),
        ("'int','default':2147483648", "field f of R: the default is not a value"),
        ("['null','double'],'default':'NaN'", "field f of R: the default is not a value"),
        ("'int'},{'name':'f','type':'int'", "type R: the field f occurs twice"),
        ("'int'},{'name':'a-b','type':'int'", "field a-b of R: the name \"a-b\" is invalid"),
        ("['int',{'type':'int','logicalType':'date'}]", "field f of R: a union has int twice"),
        ("{'type':'map','values':[['int']]}", "field f of R: a union cannot be a branch"),
        ("{'type':{'type':'int'}}", "field f of R: \"type\" must be a string"),
        ("'int','order':'up'", "field f of R: \"order\" must be"),
        ("'int','aliases':'g'", "field f of R: \"aliases\" must be"),
        ("{'type':'enum','name':'E','symbols':['A','A']}", "type E: the symbol A occurs twice"),
        ("{'type':'enum','name':'E','symbols':[],'default':'A'}", "type E: the default A is not"),
        (&record("my-db.S", ""), "type my-db.S: the name \"my-db\" is invalid"),
        (&record("int", ""), "type int: the name belongs to a primitive type"),
    ] {
        let error = schema(&with_field(of)).check_new().unwrap_err().0;
        assert!(error.starts_with(why), "{error}");
        assert_eq!(compile("['R']", &[&with_field(of)]).unwrap().check_new(), Ok(()));
    }
    for of in ["['null','string'],'default':'a'", "'float','default':'NaN'", "[]"] {
        assert_eq!(schema(&with_field(of)).check_new(), Ok(()));
    }
}
