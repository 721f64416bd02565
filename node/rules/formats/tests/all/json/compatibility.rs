//! The rules of Confluent's strict policy.

use super::{differences, rows, schema};

/// Two schemas, and the differences if the second reads the first, and if the first reads the second. `-` is none.
const PAIRS: &str = "
{'type':'integer','title':'a'} | {'type':'number','title':'b'} | - | TYPE_NARROWED #/
{'type':'null'} | {} | - | TYPE_CHANGED #/
false | {'type':'null'} | - | TYPE_CHANGED #/
{'type':'string','connect.type':'bytes'} | {'type':'number','connect.type':'bytes'} | - | -
{'maxLength':3,'minLength':2} | {'maxLength':4} | - | MAX_LENGTH_DECREASED #/maxLength, MIN_LENGTH_ADDED #/minLength
{'type':'string','pattern':'a'} | {'type':'string'} | - | PATTERN_ADDED #/pattern
{'pattern':'a'} | {'pattern':'b'} | PATTERN_CHANGED #/pattern | PATTERN_CHANGED #/pattern
{'minimum':2,'exclusiveMaximum':5} | {'minimum':1.5,'exclusiveMaximum':6} | - | MINIMUM_INCREASED #/minimum, EXCLUSIVE_MAXIMUM_DECREASED #/exclusiveMaximum
{'multipleOf':1.5} | {'multipleOf':0.50} | - | MULTIPLE_OF_EXPANDED #/multipleOf
{'multipleOf':2} | {'multipleOf':3} | MULTIPLE_OF_CHANGED #/multipleOf | MULTIPLE_OF_CHANGED #/multipleOf
{'enum':['a']} | {'enum':['b','a']} | - | ENUM_ARRAY_NARROWED #/enum
{'const':1} | {'const':2} | ENUM_ARRAY_CHANGED #/const | ENUM_ARRAY_CHANGED #/const
{'type':'string','enum':['a']} | {'type':'string','enum':['a','b']} | - | COMBINED_TYPE_SUBSCHEMAS_CHANGED #/
{'const':'open'} | {'enum':['open','closed']} | - | ENUM_ARRAY_NARROWED #/enum
{'const':null} | {'enum':[null]} | - | -
{'const':'open'} | {'type':'string'} | - | TYPE_CHANGED #/
{'enum':['a',null]} | {'type':'string'} | TYPE_CHANGED #/ | TYPE_CHANGED #/
{'enum':['a','b']} | {'type':['null','string']} | - | TYPE_CHANGED #/
{'const':'open'} | {'type':'string','maxLength':3} | TYPE_CHANGED #/ | TYPE_CHANGED #/
{'enum':[1,2]} | {'type':'integer'} | - | TYPE_CHANGED #/
{'enum':[1,2.5]} | {'type':'integer'} | TYPE_CHANGED #/ | TYPE_CHANGED #/
{'const':1} | {'enum':[2,3]} | ENUM_ARRAY_CHANGED #/enum | ENUM_ARRAY_CHANGED #/enum
{'type':'string','const':'a'} | {'type':'string','enum':['a','b']} | - | COMBINED_TYPE_SUBSCHEMAS_CHANGED #/
{'type':'string','enum':['a']} | {'type':'string'} | - | TYPE_CHANGED #/
{'not':{'type':'number'}} | {'not':{'type':'integer'}} | - | NOT_TYPE_EXTENDED #/not
{'type':'string'} | {'type':['null','string']} | - | TYPE_CHANGED #/
{'type':['null','string']} | {'type':['string','array','null']} | - | SUM_TYPE_NARROWED #/
{'oneOf':[{'type':'null'},{'type':'string'}]} | {'type':['string','null']} | - | COMBINED_TYPE_CHANGED #/
{'allOf':[{'minimum':1},{'maximum':2}]} | {'allOf':[{'maximum':2}]} | - | PRODUCT_TYPE_EXTENDED #/
{'anyOf':[{'type':'integer'},{'type':'number'}]} | {'anyOf':[{'type':'number'},{'type':'integer'}]} | - | -
{'anyOf':[{'type':'null'},{'type':'null'}]} | {'anyOf':[{'type':'null'}]} | - | -
{'properties':{'a':{'type':'null'},'b':{}}} | {'properties':{}} | - | OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL #/properties/a
{'properties':{'a':{'type':'null'}},'required':['a']} | {'type':'object'} | - | REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL #/properties/a
{'properties':{'a':{},'b':{'default':1}},'required':['a','b']} | {'properties':{'a':{},'b':{'default':1}}} | - | REQUIRED_ATTRIBUTE_ADDED #/required/a
{'type':'object','required':['till']} | {'type':'object'} | - | REQUIRED_ATTRIBUTE_ADDED #/required/till
{'properties':{'a':{'default':1}}} | {'required':['a']} | REQUIRED_ATTRIBUTE_ADDED #/required/a | -
{'properties':{'a':{}},'required':['a']} | {'type':'object'} | - | REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL #/properties/a
{'properties':{'a':{}},'required':['a']} | {'required':['a']} | - | -
{'additionalProperties':false} | {'properties':{'a':{},'b':false},'additionalProperties':false} | - | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL #/properties/a
{'properties':{'a':{}},'required':['a'],'additionalProperties':false} | {'additionalProperties':false} | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL #/properties/a | REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL #/properties/a
{'patternProperties':{'^a':{'type':'integer'}}} | {'properties':{'ab':{'type':'number'}}} | - | TYPE_NARROWED #/properties/ab, PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL #/properties/ab
{'additionalProperties':false} | {'type':'object'} | - | ADDITIONAL_PROPERTIES_REMOVED #/additionalProperties
{'additionalProperties':{'type':'null'}} | {'type':'object'} | - | ADDITIONAL_PROPERTIES_NARROWED #/additionalProperties
{D2020,'unevaluatedProperties':false} | {D2020,'properties':{'a':{'type':'null'}}} | - | PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL #/properties/a, UNEVALUATED_PROPERTIES_REMOVED #/unevaluatedProperties
{'dependencies':{'a':['b','c'],'d':{}}} | {D2019,'dependentRequired':{'a':['b']}} | - | DEPENDENCY_ARRAY_EXTENDED #/dependencies/a, DEPENDENCY_SCHEMA_ADDED #/dependencies/d
{'items':{'type':'null'},'uniqueItems':true} | {'type':'array'} | - | SCHEMA_ADDED #/items, UNIQUE_ITEMS_ADDED #/uniqueItems
{'items':[{},{'type':'null'}]} | {'items':[{}]} | - | ITEM_ADDED_TO_OPEN_CONTENT_MODEL #/items/1
{'items':[{}],'additionalItems':false} | {D2020,'prefixItems':[{},{}],'items':false} | - | ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL #/items/1
{'items':[{}],'additionalItems':{'type':'integer'}} | {'items':[{},{'type':'number'}]} | - | TYPE_NARROWED #/items/1, ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL #/items/1, ADDITIONAL_ITEMS_NARROWED #/additionalItems
{D2020,'contains':{},'minContains':2} | {D2020,'contains':{}} | - | MIN_CONTAINS_INCREASED #/minContains
{'$ref':'#/definitions/a','definitions':{'a':{'$ref':'#/definitions/b'},'b':{'type':'integer'}}} | {'type':'number'} | - | TYPE_NARROWED #/
{'properties':{'next':{'$ref':'#'},'n':{'type':'integer'}}} | {'properties':{'next':{'$ref':'#'},'n':{'type':'number'}}} | - | TYPE_NARROWED #/properties/n
{'$ref':'#'} | {'$ref':'#'} | - | -
";

#[test]
fn each_rule_holds_in_both_directions() {
    for [first, second, forward, back] in rows(PAIRS) {
        let one = schema(first);
        let other = schema(second);
        let found = [differences(&one, &other), differences(&other, &one)];
        assert_eq!(found, [forward, back].map(|it| it.trim_matches('-')), "{first} {second}");
    }
}

/// The first alternative fails only after `b` has relied on it. So `b` must be compared again.
#[test]
fn an_assumption_about_a_cycle_is_taken_back() {
    let with = |x: &str, kind: &str| {
        schema(&format!(
            "{{'properties':{{'x':{x},'y':{{'$ref':'#/definitions/b'}}}},
              'definitions':{{
                'a':{{'properties':{{'b':{{'$ref':'#/definitions/b'}},'n':{{'type':'{kind}'}}}}}},
                'b':{{'properties':{{'a':{{'$ref':'#/definitions/a'}}}}}}}}}}"
        ))
    };
    let writer = with("{'$ref':'#/definitions/a'}", "number");
    let reader = with("{'anyOf':[{'$ref':'#/definitions/a'},{}]}", "integer");
    assert_eq!(
        differences(&writer, &reader),
        "TYPE_NARROWED #/properties/y/properties/a/properties/n"
    );
}
