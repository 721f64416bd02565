//! Protobuf schemas and values.

mod compatibility;
mod limits;
mod schemas;
mod values;

use flowstone_formats::{Format, InvalidSchema, Payload, Reference, Schema};

/// Most of what proto3 has.
const ORDER: &str = r#"syntax = "proto3"; package shop.v1; // A comment.
import "google/protobuf/timestamp.proto"; import "google/protobuf/descriptor.proto";
option java_package = "com.shop"; option optimize_for = SPEED;
message Order {
  message Item { string sku = 1 [(rule).min = 0x10, (rule).names = "a\n", deprecated = true]; double price = 2; }
  map<string, Item> by_name = 4;
  message Note { option deprecated = true; repeated sint32 marks = 1 [packed = false]; }
  reserved 20, 30 to max; reserved "old";
  int64 id = 1 [json_name = "ID"]; repeated Item items = 2; optional State state = 3;
  oneof payment { string card = 6; v1.Order.Note note = 5; }
  google.protobuf.Timestamp created_at = 7; repeated fixed32 codes = 8; bytes photo = 9; map<int32, bool> flags = 10;
}
enum State { reserved 5 to 9; NEW = 0; LOST = -1; PAID = 1 [deprecated = true]; }
message Rule { int32 min = 1; repeated string names = 2; float ratio = 3; }
extend google.protobuf.FieldOptions { Rule rule = 5000; }
service Shop { rpc Put(stream Order) returns (Rule) { option deprecated = true; } }"#;

/// What only proto2 has.
const LEGACY: &str = r#"syntax = "proto2";
message Legacy {
  required int32 id = 1 [default = 010]; optional bytes tag = 2 [default = "\xff\"'"]; optional Color color = 3 [default = RED];
  repeated group Line = 4 { required string text = 5; }
  message After { optional float ratio = 1 [default = 1.50]; }
  extensions 100 to 199, 300;
}
enum Color { RED = 1; BLUE = 2; }
extend Legacy { optional string remark = 100; }"#;

fn try_compile(text: &str, references: &[(&str, &str)]) -> Result<Schema, InvalidSchema> {
    let references: Vec<_> =
        references.iter().map(|(name, text)| Reference { name, text }).collect();
    Schema::compile(Format::Protobuf, text, &references)
}

fn compile(text: &str) -> Schema {
    try_compile(text, &[]).unwrap()
}

fn first(bytes: &[u8]) -> Payload<'_> {
    Payload { indexes: &[0], bytes }
}
