//! Tests of all messages in all versions.

mod fetch;
mod hostile;
mod limits;
mod newest;
mod other_codec;

use bytes::Bytes;
use flowstone_random::Random;
use flowstone_schema::Writer;

use crate::client::{self, Message, Request, RequestVisitor, each_request};
use crate::request::write_header;
use crate::{Api, decode};

/// One version of a request or response.
struct Version {
    api: Api,
    number: i16,
    is_request: bool,
    is_flexible: bool,
    header: Vec<u8>,
    example: fn(i16, &mut Random) -> Vec<u8>,
    /// Decodes a frame as the daemon or the client does, and says whether it is valid.
    decodes: fn(i16, Bytes) -> bool,
}

impl RequestVisitor for Vec<Version> {
    fn visit<R: Request>(&mut self) {
        let api = Api::from_key(R::KEY).unwrap();
        for number in api.row().lowest..=api.row().highest {
            let request = Version {
                api,
                number,
                is_request: true,
                is_flexible: number >= R::FLEXIBLE_SINCE,
                header: header(api, number),
                example: example::<R>,
                decodes: |_, frame| decode(frame).is_ok(),
            };
            let response = Version {
                is_request: false,
                header: vec![0; 4 + api.response_header_version(number) as usize],
                example: example::<R::Response>,
                decodes: |version, frame| client::decode::<R>(version, frame).is_ok(),
                ..request
            };
            self.extend([request, response]);
        }
    }
}

impl Version {
    fn all() -> impl Iterator<Item = Self> {
        let mut all = Vec::new();
        each_request(&mut all);
        all.into_iter()
    }

    fn requests() -> impl Iterator<Item = Self> {
        Self::all().filter(|version| version.is_request)
    }

    fn responses() -> impl Iterator<Item = Self> {
        Self::all().filter(|version| !version.is_request)
    }

    /// A valid frame with random fields.
    fn frame(&self, random: &mut Random) -> Vec<u8> {
        [self.header.clone(), (self.example)(self.number, random)].concat()
    }
}

fn example<M: Message>(version: i16, random: &mut Random) -> Vec<u8> {
    M::example(version, &mut || random.bits()).to_vec(version).unwrap()
}

fn header(api: Api, version: i16) -> Vec<u8> {
    let mut out = Writer::default();
    let header_version = api.request_header_version(version);
    write_header((api as i16, version, 7), Some("me"), header_version, &mut out).unwrap();
    out.into_vec()
}

/// Starts from `FLOWSTONE_SEED`, or from 1.
fn random() -> Random {
    let seed = std::env::var("FLOWSTONE_SEED").map_or(1, |text| text.parse().expect("a number"));
    println!("FLOWSTONE_SEED={seed}");
    Random::new(seed)
}
