//! Ends tiered storage for a replica (KIP-950). The leader gives up the records that are only in the store. A replica that has
//! fewer local records than the leader then downloads the others.
//!
//! Invariant: only the leader at the time of the change raises the log start to its own local start. A later leader cannot know
//! whether that has happened, so it keeps each record that any replica has on its disk.

use crate::error::RemoteError;
use crate::log::{RemoteLog, Term};
use crate::peers::{Peers, Question};
use flowstone_runtime::sleep;
use flowstone_store::Download;
use flowstone_types::Offset;
use std::rc::Rc;
use std::time::Duration;
use tracing::info;

/// How often a finished download waits for the log, and how long each time. Retention removes offloaded segments once a second.
const FINISH_ATTEMPTS: u32 = 50;
const FINISH_PAUSE: Duration = Duration::from_millis(100);

impl RemoteLog {
    /// The log start that this leader sets.
    pub(crate) async fn start_without_store(&self, term: Term) -> Result<Offset, RemoteError> {
        let own = self.log_in(term)?.local_start();
        if self.led_at_end.get() {
            return Ok(own);
        }
        let starts = self.ask_peers(Peers::Followers, Question::LocalStart).await?;
        let ends = self.ask_peers(Peers::Followers, Question::End).await?;
        // The records of a follower that is far behind do not join those of this replica.
        let reaches = |node| ends.iter().any(|it| it.0 == node && it.1 >= own);
        Ok(starts.iter().filter(|it| reaches(it.0)).map(|it| it.1).fold(own, Offset::min))
    }

    /// Whether the leader needs no remote segment any more, and this follower has its log start.
    pub(crate) async fn has_final_start(&self) -> Result<bool, RemoteError> {
        let local_start = self.ask_peers(Peers::Leader, Question::LocalStart).await?;
        let start = self.log()?.log_start();
        Ok(local_start.iter().all(|it| it.1 <= start))
    }

    /// Puts the records from the log start to the local start on the disk.
    pub(crate) async fn download(self: &Rc<Self>, term: Term) -> Result<(), RemoteError> {
        let _permit = self.tier.uploads.acquire().await;
        let mut download = Download::of(&*self.log_in(term)?);
        let result = async {
            self.download_all(term, &mut download).await?;
            for _ in 0..FINISH_ATTEMPTS {
                if download.finish(&*self.log_in(term)?).await? {
                    let topic = &*self.topic;
                    let offsets = &download.offsets;
                    info!(
                        topic,
                        partition = self.id.index,
                        ?offsets,
                        "downloaded the records that this replica had only in tiered storage"
                    );
                    return Ok(());
                }
                sleep(FINISH_PAUSE).await;
            }
            Err(RemoteError::Closed)
        };
        let result = result.await;
        if result.is_err() {
            download.discard(&*self.log()?).await;
        }
        result
    }
}
