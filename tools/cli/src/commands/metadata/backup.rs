//! Finds the active controller, and downloads its metadata.

use flowstone_client::Error;
use flowstone_repair::{Backup, Controller, DownloadError};
use flowstone_schema::Request;
use flowstone_types::Timestamp;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::DescribeClusterRequest;

use crate::Common;
use crate::client::{CONTROLLERS, Connection, address, block_on, until};
use crate::commands::produce::now_ms;
use crate::commands::quorum;
use crate::failure::{Failure, check};

struct Listener(Connection);

impl Controller for Listener {
    type Error = Error;

    async fn call<R: Request>(&self, request: &R) -> Result<R::Response, Error> {
        self.0.call_in(self.0.version::<R>()?, request).await
    }
}

/// A backup of the cluster. The bootstrap servers are brokers or controllers.
pub fn download(common: &Common) -> Result<Backup, Failure> {
    let mut cluster = common.connect()?;
    let is_broker = !cluster.is_controller_listener()?;
    let request = DescribeClusterRequest::default();
    let request = if is_broker { request } else { request.with_endpoint_type(CONTROLLERS) };
    let described = cluster.call_any(|_| request)?;
    check(|| "cluster".to_owned(), described.error_code, described.error_message.as_deref())?;
    let what = || "metadata log".to_owned();
    let mut leader = None;
    until(common.timeout, || {
        let at = match leader.take() {
            Some(at) => at,
            None if is_broker => {
                let quorum = quorum::describe(&mut cluster)?;
                let active = quorum.voters().find(|voter| voter.id == quorum.leader);
                let listener = active.and_then(|voter| voter.listener.as_ref());
                let unknown = "the broker does not tell the address of the active controller: name a controller with -b";
                let (host, port) = listener.ok_or_else(|| Failure::Usage(unknown.to_owned()))?;
                address(host, *port)
            }
            None => cluster.any()?.address().to_owned(),
        };
        let listener = Listener(cluster.open(&at)?);
        let now = Timestamp(now_ms());
        let backup = flowstone_repair::download(&listener, &described.cluster_id, now);
        block_on(backup).map_err(|error| match error {
            DownloadError::Call(error) => error.into(),
            DownloadError::Retry(told) => {
                leader = told.map(|(host, port)| address(&host, port as u16));
                let message = Some(format!("{at} is not the active controller"));
                Failure::Refused { what: what(), code: ErrorCode::NotController as i16, message }
            }
            DownloadError::Refused(code) => Failure::Refused { what: what(), code, message: None },
            DownloadError::Load(error) => {
                Failure::Damaged(format!("cannot apply the metadata from {at}: {error}"))
            }
        })
    })
}
