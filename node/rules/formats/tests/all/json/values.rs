//! What each keyword allows, and what a refusal says.

use flowstone_formats::Payload;

use super::{json, rows, schema, validate};

/// A schema, a value that fits, and one that does not.
const KEYWORDS: &str = r"
{'type':'integer'} | 1.0e2 | 1.00000000000000000001
{'type':['null','boolean']} | false | 0
{'const':{'a':[1,'x'],'b':null}} | {'b':null,'a':[1.0,'\u0078']} | {'a':[1,'x']}
{'enum':[0,'1',[true]]} | -0.0 | 1
{'enum':[9007199254740993]} | 9007199254740993 | 9007199254740992
{'minimum':-1.5} | -15e-1 | -1.5000000000000000000001
{'exclusiveMaximum':1e400} | 9e399 | 10e399
{D4,'minimum':1,'exclusiveMinimum':true} | 1.1 | 1
{'multipleOf':0.01} | 19.99 | 19.999
{'multipleOf':8} | 1e300 | 100
{'minLength':2,'maxLength':2} | '\ud83d\ude00é' | '\ud83d\ude00'
{'format':'email','type':'string'} | 'no address' | 1
{'uniqueItems':true} | [1,'1',[1],{'a':1},true] | [{'a':1,'b':2},0,{'b':2.0,'a':1}]
{'minItems':1,'maxItems':1} | [0] | []
{'items':[{'type':'null'}],'additionalItems':false} | [null] | [null,1]
{D2020,'prefixItems':[true],'items':{'type':'null'}} | [1,null] | [1,1]
{'prefixItems':[false],'contains':{'const':1}} | [0,1] | [0]
{D2019,'contains':{'const':1},'minContains':0,'maxContains':1} | [] | [1,1]
{'required':['a'],'maxProperties':1} | {'\u0061':1} | {'b':1}
{'minProperties':2} | {'a':1,'b':1} | {'a':1,'a':2}
{'properties':{'a':{'const':1}}} | {'a':2,'a':1} | {'a':1,'a':2}
{'required':['12345678-b-12345678']} | {'12345678-c-12345678':1,'12345678-b-12345678':1,'12345678-a-12345678':1} | {'12345678-a-12345678':1}
{'properties':{'a':true},'patternProperties':{'^x':{'type':'null'}},'additionalProperties':false} | {'a':1,'xy':null} | {'y':null}
{'propertyNames':{'maxLength':1}} | {'a':1} | {'ab':1}
{'dependencies':{'a':['b'],'c':{'required':['d']}}} | {'a':1,'b':1} | {'c':1}
{D2019,'dependentRequired':{'a':['b']}} | {'b':1} | {'a':1}
{D2019,'dependentSchemas':{'a':false}} | {'b':1} | {'a':1}
{'if':{'minimum':5},'then':{'const':7},'else':{'const':1}} | 1 | 6
{'allOf':[{'minimum':1},{'maximum':2}],'not':{'const':2}} | 1 | 2
{'oneOf':[{'minimum':1},{'maximum':2}]} | 3 | 2
{'anyOf':[{'minimum':3},{'maximum':1}]} | 1 | 2
{'definitions':{'n':{'type':'number'}},'$ref':'#/definitions/n','minimum':5} | 1 | null
{D2019,'$defs':{'n':{'type':'number'}},'$ref':'#/$defs/n','minimum':5} | 5 | 1
{D2019,'anyOf':[{'properties':{'a':{'const':1}}},{'properties':{'b':true}}],'unevaluatedProperties':false} | {'a':1,'b':1} | {'a':2,'b':1}
{D2019,'properties':{'a':true},'allOf':[{'unevaluatedProperties':false}]} | {} | {'a':1}
{D2020,'prefixItems':[true],'contains':{'const':5},'unevaluatedItems':false} | [0,5] | [0,5,6]
{D2020,'$ref':'list','$defs':{'own':{'$dynamicAnchor':'t','type':'null'},'list':{'$id':'list','items':{'$dynamicRef':'#t'},'$defs':{'any':{'$dynamicAnchor':'t'}}}}} | [null] | [1]
{D2019,'$recursiveAnchor':true,'$ref':'tree','maxItems':1,'$defs':{'t':{'$id':'tree','$recursiveAnchor':true,'items':{'$recursiveRef':'#'}}}} | [[1]] | [[1,2]]
{'$ref':'http://json-schema.org/draft-07/schema#'} | {'items':{'type':'null'}} | {'items':{'type':'nil'}}
";

#[test]
fn each_keyword_allows_and_refuses() {
    for [text, fitting, other] in rows(KEYWORDS) {
        let schema = schema(text);
        assert_eq!((schema.check_new(), validate(&schema, fitting)), (Ok(()), Ok(())), "{text}");
        assert!(validate(&schema, other).is_err(), "{text}");
    }
}

#[test]
fn a_refusal_names_the_field_and_no_data() {
    let order = schema(
        "{'additionalProperties':false,'properties':{
            'items':{'items':{'required':['price'],'properties':{'price':{'minimum':0}}}},
            'tags':{'additionalProperties':{'type':'string'},'propertyNames':{'maxLength':6}},
            'note':{'oneOf':[{'type':'null'},{'type':'string','maxLength':2}]}}}",
    );
    for [value, message] in rows(
        "{'items':[{'price':1},{'price':-7}]} | field items[].price: the value violates the keyword minimum
         {'items':[{}]} | field items[].price: the required field is missing
         {'SECRET':1} | field *: the schema allows no value here
         {'tags':{'SECRET':1}} | field tags.*: the type must be string
         {'tags':{'SECRETS':''}} | field tags: the value violates the keyword propertyNames
         {'note':7} | field note: the type must be null or string
         {'note':'SECRET'} | field note: the value violates the keyword maxLength
         {'note':SECRET} | the value is not JSON: expected a value at byte 8",
    ) {
        assert_eq!(validate(&order, value).unwrap_err().to_string(), message);
    }
}

#[test]
fn only_strict_json_passes() {
    let any = schema("true");
    let texts = "|{} x|1 2|[1,]|{'a':1,}|{'a' 1}|{a:1}|01|1.|-|1e|+1|NaN|nul|'\t'|'\\x'|'\\ud800'|'\\u+123'|'a|[|\u{feff}1";
    for text in texts.split('|') {
        assert!(validate(&any, text).is_err(), "{text}");
    }
    assert!(any.validate(Payload { indexes: &[], bytes: b"\"\xff\"" }).is_err());
    assert_eq!(validate(&any, " [ 1 , { 'a' : -0.5E+3 } ]\r\n"), Ok(()));
}

#[test]
fn encoding_validates_and_compacts() {
    let schema = schema("{'title':'Order','required':['b']}");
    let encoded = schema.encode(&json("{ 'b': 1.50,\n 'a': ['x y'] }"), None);
    assert_eq!(encoded, Ok(json("{'b':1.50,'a':['x y']}").into_bytes()));
    assert_eq!(schema.encode("{}", None).unwrap_err().0, "field b: the required field is missing");
    assert_eq!(schema.record_name(Payload { indexes: &[], bytes: b"" }), Some("Order"));
}
