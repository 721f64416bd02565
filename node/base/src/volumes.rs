//! How large and how full the volumes of the data directories are.
//!
//! A volume that hangs keeps the thread that asks it. So each has one look at a time, whoever asks, and nobody waits long
//! for it.

use flowstone_runtime::{Space, fs, now, sleep, spawn};
use flowstone_types::Instant;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a look may take before its volume counts as unknown.
const PATIENCE: Duration = Duration::from_millis(500);
/// How often the callers that wait check for the result.
const CHECK: Duration = Duration::from_millis(1);

/// The volume of one data directory; shared by all shards.
#[derive(Clone)]
pub struct Volume(Arc<Shared>);

struct Shared {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the look began that is under way.
    looking_since: Option<Instant>,
    last: Option<Space>,
}

impl Volume {
    /// The volume that holds `path`.
    pub fn of(path: &Path) -> Self {
        Self(Arc::new(Shared { path: path.to_owned(), state: Mutex::default() }))
    }

    /// Its size and free space now; `None` if it fails or does not answer in time.
    pub async fn space(&self) -> Option<Space> {
        let began = {
            let mut state = self.state();
            let is_idle = state.looking_since.is_none();
            let began = *state.looking_since.get_or_insert_with(now);
            drop(state);
            if is_idle {
                let volume = self.clone();
                spawn(async move {
                    let space = fs::space(&volume.0.path).await.ok();
                    *volume.state() = State { looking_since: None, last: space };
                });
            }
            began
        };
        while self.state().looking_since == Some(began) {
            if now().since(began) >= PATIENCE {
                return None;
            }
            sleep(CHECK).await;
        }
        self.state().last.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
