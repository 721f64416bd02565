//! Each rule of the quotas once.

use flowstone_metadata::records::{ClientQuotaRecord, EntityData};
use flowstone_metadata::{Delta, Image};
use flowstone_quotas::{AddressRates, CLIENTS_MAX, Kind, Pace, Paces, Quota, Window, quotas_of};
use flowstone_types::Instant;
use std::sync::Arc;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// Kafka's defaults.
const WINDOW: Window = Window { samples: 11, size: SECOND };

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn at(count: u64) -> Instant {
    Instant(1_000_000_000_000).after(ms(count))
}

fn quota(kind: Kind, client: &str, rate: f64) -> Quota {
    Quota { kind, sharers: vec![("client-id".into(), Some(client.into()))], rate }
}

/// Kafka's `QuotaUtils.throttleTime`: (observed - allowed) / allowed * window, and a window is never shorter than ten
/// samples.
#[test]
fn a_burst_of_ten_windows_is_free_and_the_rest_is_waited_for() {
    let pace = Pace::new(1000.0, WINDOW.burst(), SECOND * 1000);
    assert_eq!(pace.take(10_000, at(0)), ms(0));
    assert_eq!(pace.take(500, at(0)), ms(500));
    assert_eq!(pace.take(500, at(0)), ms(1000), "who shares it waits for both");
    assert_eq!(pace.take(500, at(1000)), ms(500));
    assert_eq!(pace.take(10_000, at(60_000)), ms(0), "what was not used has added up");
    assert_eq!(pace.take(1, at(60_000)), ms(1), "to the burst, and no further");
}

#[test]
fn a_client_that_waits_as_long_as_it_is_told_has_the_rate_of_its_quota() {
    let mut paces = Paces::new(Window { samples: 2, size: SECOND });
    let pace = paces.share(quota(Kind::Produce, "a", 1_000_000.0), 1, at(0));
    let mut now = 0;
    let mut bytes = 0;
    while now < 100_000 {
        paces.tick(at(now));
        bytes += 64 << 10;
        now += pace.take(64 << 10, at(now)).as_millis() as u64 + 1;
    }
    assert!((100_000_000..103_000_000).contains(&bytes), "{bytes}");
}

/// Kafka's `SampledStat.purgeObsoleteSamples`. A job that sends once and ends never waits for its throttle.
#[test]
fn what_was_used_before_the_last_window_is_forgiven() {
    let mut paces = Paces::new(WINDOW);
    let pace = paces.share(quota(Kind::Produce, "a", 1000.0), 1, at(0));
    for second in 0..=1100 {
        pace.take(10_000, at(second * 1000));
        paces.tick(at(second * 1000));
    }
    assert_eq!(pace.take(0, at(1_100_000)), SECOND * 110, "for the last eleven jobs");
    paces.tick(at(1_111_000));
    assert_eq!(pace.take(0, at(1_111_000)), ms(0));
    assert_eq!(pace.take(1000, at(1_111_000)), SECOND, "there is no new burst");
}

#[test]
fn another_rate_begins_anew() {
    let pace = Pace::new(1.0, SECOND, SECOND * 1_000_000);
    assert_eq!(pace.take(1_000_001, at(0)), SECOND * 1_000_000);
    pace.set_rate(1.0);
    assert_eq!(pace.take(0, at(0)), SECOND * 1_000_000);
    pace.set_rate(1000.0);
    assert_eq!((pace.take(1000, at(0)), pace.rate() as u64), (ms(0), 1000));
}

/// Kafka's `ClientRequestQuotaManager.maxThrottleTimeMs`.
#[test]
fn time_is_waited_for_one_window_at_most() {
    let mut paces = Paces::new(WINDOW);
    let mut share = |kind| paces.share(quota(kind, "a", 1e9), 1, at(0));
    let time = share(Kind::Request);
    let bytes = share(Kind::Produce);
    assert_eq!(time.take(100_000_000_000, at(0)), SECOND);
    assert_eq!(time.take(0, at(1000)), ms(0), "the rest is forgiven");
    assert_eq!(bytes.take(100_000_000_000, at(0)), SECOND * 90);
}

#[test]
fn sharers_have_one_measure_and_the_newest_rate() {
    let mut paces = Paces::new(WINDOW);
    let first = paces.share(quota(Kind::Fetch, "a", 10.0), 5, at(0));
    let late = paces.share(quota(Kind::Fetch, "a", 7.0), 4, at(0));
    assert!(Arc::ptr_eq(&first, &late));
    assert_eq!(first.rate() as u64, 10, "a shard that is behind changes nothing");
    paces.share(quota(Kind::Fetch, "a", 20.0), 6, at(0));
    assert_eq!(first.rate() as u64, 20);
    let other = paces.share(quota(Kind::Fetch, "b", 20.0), 6, at(0));
    assert!(!Arc::ptr_eq(&first, &other));
}

#[test]
fn a_client_that_invents_ids_throttles_nobody_else() {
    let mut paces = Paces::new(WINDOW);
    let mut share = |host: u8, id: &str| {
        let creator = ("User:ANONYMOUS".into(), [10, 0, 0, host].into());
        paces.share_as(Some(creator), quota(Kind::Produce, id, 1000.0), 1, at(0))
    };
    (0..CLIENTS_MAX).for_each(|id| drop(share(1, &id.to_string())));
    assert_eq!(share(1, "last").take(50_000, at(0)), SECOND * 40);
    assert_eq!(share(1, "another").take(0, at(0)), SECOND * 40);
    assert_eq!(share(2, "stranger").take(100, at(0)), ms(0));
    assert_eq!(paces.len(), 1112 + 2);
}

/// Clients choose their ids.
#[test]
fn invented_names_take_a_bounded_room() {
    let mut paces = Paces::new(WINDOW);
    let mut share = |name: &str, rate| paces.share(quota(Kind::Produce, name, rate), 1, at(0));
    let long = share(&"x".repeat(2000), 1.0);
    assert!(Arc::ptr_eq(&long, &share(&"y".repeat(2000), 1.0)));
    let kept = share("kept", 1.0);
    share("owes", 1.0).take(1, at(60_000));
    (0..CLIENTS_MAX).for_each(|id| drop(share(&id.to_string(), 1.0)));
    assert!(Arc::ptr_eq(&long, &share("late", 1.0)), "there is no room");
    assert!(!Arc::ptr_eq(&long, &share("late", 2.0)), "with another rate");
    assert_eq!(paces.len(), CLIENTS_MAX + 1);
    paces.tick(at(60_000));
    assert_eq!(paces.len(), 3, "who has a connection, or owes something");
    paces.tick(at(70_000));
    assert_eq!(paces.len(), 3, "too early");
    paces.tick(at(80_000));
    drop((long, kept));
    paces.tick(at(100_000));
    assert!(paces.is_empty());
}

#[test]
fn figures_are_of_the_last_windows() {
    let mut paces = Paces::new(WINDOW);
    let of_user = |kind, rate| {
        let sharers =
            vec![("client-id".into(), Some("c".into())), ("user".into(), Some("u".into()))];
        Quota { kind, sharers, rate }
    };
    let bytes = paces.share(of_user(Kind::Fetch, 1000.0), 1, at(0));
    let time = paces.share(quota(Kind::Request, "c", 1e8), 1, at(0));
    bytes.take(11_000, at(0));
    bytes.take(2000, at(0));
    time.take(1_100_000_000, at(0));
    let [fetch, request] = &paces.figures(at(0))[..] else { panic!("{paces:?}") };
    assert_eq!((&*fetch.user, &*fetch.client_id, &*request.user), ("u", "c", ""));
    assert_eq!([fetch.rate, fetch.throttle_ms].map(|it| it as u64), [1181, 2000]);
    assert_eq!((request.rate * 10.0) as u64, 100, "percent");
    for seconds in [11, 22] {
        paces.tick(at(seconds * 1000));
    }
    assert_eq!(paces.figures(at(22_000))[0].rate as u64, 0);
}

/// KIP-612: "connections that exceed the quota are closed" and do not count.
#[test]
fn refused_units_are_not_counted() {
    let pace = Pace::new(2.0, SECOND, SECOND);
    let taken = [0; 4].map(|when| pace.take_within(1, at(when)));
    assert_eq!(taken, [Ok(()), Ok(()), Err(ms(500)), Err(ms(500))]);
    assert_eq!([499, 500].map(|when| pace.take_within(1, at(when))), [Err(ms(1)), Ok(())]);
    let without_burst = Pace::new(2.0, ms(0), SECOND);
    assert_eq!([0, 0].map(|when| without_burst.take_within(1, at(when))), [Ok(()), Err(SECOND)]);
}

#[test]
fn addresses_have_their_own_rate_or_the_default() {
    let mut image = Image::default();
    let rates = [(Some("10.0.0.1"), 1.0), (Some("2001:DB8::1"), 2.0), (Some("host"), 3.0)];
    for (name, value) in rates.into_iter().chain([(None, 4.0)]) {
        let entity_type = "ip".into();
        let entity_name = name.map(Into::into);
        let entity = EntityData { entity_type, entity_name, ..EntityData::default() };
        let key = "connection_creation_rate".into();
        let entity = vec![entity];
        let default = ClientQuotaRecord::default();
        let record = ClientQuotaRecord { entity, key, value, ..default };
        image.apply(record.into(), &mut Delta::default()).unwrap();
    }
    let rates = AddressRates::of(&image);
    let rate = |address: &str| rates.quota(address.parse().unwrap()).unwrap().rate as u64;
    let addresses = ["10.0.0.1", "::ffff:10.0.0.1", "2001:db8::1", "10.0.0.2"];
    assert_eq!(addresses.map(rate), [1, 1, 2, 4]);
    assert_eq!(AddressRates::default().quota("10.0.0.1".parse().unwrap()), None);
}

#[test]
fn without_quotas_nothing_is_looked_up() {
    assert!(quotas_of(&Image::default(), "a", "b").is_empty());
}
