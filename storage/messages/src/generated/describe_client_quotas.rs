//! DescribeClientQuotas. Written by `make messages`. Do not edit.

message! {
    message DescribeClientQuotasRequest = 48, versions 0..=1, flexible 1 {
        components: Vec<ComponentData>,
        strict: bool,
    }
    struct ComponentData {
        entity_type: StrBytes,
        match_type: i8,
        match_name: Option<StrBytes> = Some(StrBytes::default()),
    }
}

message! {
    message DescribeClientQuotasResponse = 48, versions 0..=1, flexible 1 {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        entries: Option<Vec<EntryData>> = Some(Vec::default()),
    }
    struct EntryData {
        entity: Vec<EntityData>,
        values: Vec<ValueData>,
    }
    struct EntityData {
        entity_type: StrBytes,
        entity_name: Option<StrBytes> = Some(StrBytes::default()),
    }
    struct ValueData {
        key: StrBytes,
        value: f64,
    }
}
