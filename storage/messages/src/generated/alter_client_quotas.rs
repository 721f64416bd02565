//! AlterClientQuotas. Written by `make messages`. Do not edit.

message! {
    message AlterClientQuotasRequest = 49, versions 0..=1, flexible 1 {
        entries: Vec<EntryData>,
        validate_only: bool,
    }
    struct EntryData {
        entity: Vec<EntityData>,
        ops: Vec<OpData>,
    }
    struct EntityData {
        entity_type: StrBytes,
        entity_name: Option<StrBytes> = Some(StrBytes::default()),
    }
    struct OpData {
        key: StrBytes,
        value: f64,
        remove: bool,
    }
}

message! {
    message AlterClientQuotasResponse = 49, versions 0..=1, flexible 1 {
        throttle_time_ms: i32,
        entries: Vec<EntryData>,
    }
    struct EntryData {
        error_code: i16,
        error_message: Option<StrBytes> = Some(StrBytes::default()),
        entity: Vec<EntityData>,
    }
    struct EntityData {
        entity_type: StrBytes,
        entity_name: Option<StrBytes> = Some(StrBytes::default()),
    }
}
