//! A client's connection, which is made anew after a failure. In a cluster, it goes to the broker that can answer.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_runtime::random_u64;
use flowstone_wire::ErrorCode;
use flowstone_wire::client::Request;
use flowstone_wire::messages::list_offsets_response::ListOffsetsPartitionResponse;

use crate::client::{Client, address_of, leader_in, list_offsets_request, metadata_request};
use crate::workload::{TOPIC, code, pause};

/// How long a client waits for an answer before it takes another connection.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How often each broker is asked for its leader epoch, since connections break at random.
const METADATA_ATTEMPTS: u32 = 3;
/// ListOffsets: the high watermark.
const LATEST: i64 = -1;
/// ListOffsets: the broker does not check the leader epoch.
const ANY_EPOCH: i32 = -1;

pub(crate) struct Link {
    servers: Rc<[SocketAddr]>,
    address: SocketAddr,
    client: Option<Client>,
}

impl Link {
    /// Begins at any of these brokers.
    pub fn new(servers: &Rc<[SocketAddr]>) -> Self {
        Self { servers: Rc::clone(servers), address: any(servers), client: None }
    }

    pub async fn ask<R: Request>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        if self.client.is_none() {
            self.client = Client::connect(self.address, ANSWER_WITHIN).await.ok();
        }
        let answer = match &mut self.client {
            Some(client) => client.ask(version, request).await.ok(),
            None => None,
        };
        if answer.is_none() {
            self.move_to_any();
        }
        answer
    }

    /// Sends a request again after each retriable error. It must succeed in the end.
    pub async fn have_done<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code_of: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        loop {
            if let Some(response) = self.ask(version, request).await {
                match code(code_of(&response)) {
                    ErrorCode::None => return response,
                    code => assert!(code.is_retriable(), "API {}: {code:?}", R::KEY),
                }
            }
            pause(100).await;
        }
    }

    /// Goes to the leader of a partition, as far as this broker knows it. A single broker leads all.
    pub async fn find_leader(&mut self, partition: i32) {
        if self.servers.len() == 1 {
            return;
        }
        match self.leadership(partition).await {
            Some((_, Some(address))) => self.move_to(address),
            Some(_) => self.move_to_any(),
            None => {}
        }
    }

    /// Leaves this broker if another one has led the partition since. Returns whether it has left.
    ///
    /// Usually a broker knows the newer leader epoch. If those brokers do not answer, the high watermark tells: that of a former
    /// leader stays below `acknowledged`, the end of the acknowledged records.
    pub async fn leave_former_leader(&mut self, partition: i32, acknowledged: i64) -> bool {
        let mut known = Vec::new();
        for &address in self.servers.iter() {
            let mut link = Self::new(&Rc::from([address]));
            for _ in 0..METADATA_ATTEMPTS {
                if let Some(leadership) = link.leadership(partition).await {
                    known.push(leadership);
                    break;
                }
            }
        }
        let newest = known.iter().max_by_key(|(epoch, _)| *epoch).and_then(|(_, leader)| *leader);
        if let Some(other) = newest.filter(|leader| *leader != self.address) {
            self.move_to(other);
            return true;
        }
        if known.len() == self.servers.len() {
            return false;
        }
        let answer = self.list_offset(partition, ANY_EPOCH, LATEST).await;
        if answer.is_some_and(|it| it.error_code == 0 && it.offset >= acknowledged) {
            return false;
        }
        self.move_to_any();
        true
    }

    /// Asks this broker for the first offset from a time on. `None` if it does not answer.
    pub async fn list_offset(
        &mut self,
        partition: i32,
        epoch: i32,
        time: i64,
    ) -> Option<ListOffsetsPartitionResponse> {
        let mut request = list_offsets_request(TOPIC, partition, time);
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        let response = self.ask(5, &request).await?;
        Some(response.topics.first()?.partitions[0].clone())
    }

    /// Asks this broker for the leader epoch and the leader of a partition. `None` if it does not answer.
    async fn leadership(&mut self, partition: i32) -> Option<(i32, Option<SocketAddr>)> {
        let response = self.ask(8, &metadata_request(TOPIC)).await?;
        Some(leader_in(&response, partition).unwrap_or((ANY_EPOCH, None)))
    }

    /// Goes to this broker, if it is one of several.
    pub fn go_to(&mut self, host: &str, port: i32) {
        if self.servers.len() > 1 {
            self.move_to(address_of(host, port));
        }
    }

    fn move_to(&mut self, address: SocketAddr) {
        if address != self.address {
            self.client = None;
            self.address = address;
        }
    }

    /// Closes the connection, even if the same broker is drawn again.
    fn move_to_any(&mut self) {
        self.client = None;
        self.address = any(&self.servers);
    }
}

fn any(servers: &[SocketAddr]) -> SocketAddr {
    match servers {
        [only] => *only,
        several => several[random_u64() as usize % several.len()],
    }
}
