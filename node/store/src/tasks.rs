//! Lets the tasks of one log wait for each other, by the table of [`Activities`].

use std::cell::RefCell;
use std::rc::Rc;

use flowstone_log::{Activities, Activity};
use flowstone_runtime::local::Notify;

/// The tasks of one log.
#[derive(Default)]
pub(crate) struct Tasks {
    activities: RefCell<Activities>,
    changed: Notify,
}

/// An activity runs, or is waited for, until this is dropped.
#[must_use]
pub(crate) struct Guard {
    tasks: Rc<Tasks>,
    activity: Activity,
    release: fn(&mut Activities, Activity),
}

impl Drop for Guard {
    fn drop(&mut self) {
        (self.release)(&mut self.tasks.activities.borrow_mut(), self.activity);
        self.tasks.notify();
    }
}

impl Tasks {
    /// Waits for the conflicting activities. The priority counts from this call, not from the first poll.
    pub fn begin(self: &Rc<Self>, activity: Activity) -> impl Future<Output = Guard> + use<> {
        let begun = self.try_begin(activity).ok_or_else(|| {
            self.activities.borrow_mut().ask(activity);
            self.notify(); // Some tasks give up for this activity.
            Guard { tasks: self.clone(), activity, release: Activities::withdraw }
        });
        async move {
            match begun {
                Ok(running) => running,
                Err(waiting) => {
                    waiting.tasks.until(|| waiting.tasks.may_begin(activity)).await;
                    waiting.tasks.try_begin(activity).expect("it may begin")
                }
            }
        }
    }

    pub fn try_begin(self: &Rc<Self>, activity: Activity) -> Option<Guard> {
        self.may_begin(activity).then(|| {
            self.activities.borrow_mut().begin(activity);
            Guard { tasks: self.clone(), activity, release: Activities::end }
        })
    }

    pub fn may_begin(&self, activity: Activity) -> bool {
        self.activities.borrow().may_begin(activity)
    }

    pub fn has(&self, activity: Activity) -> bool {
        self.activities.borrow().has(activity)
    }

    /// Whether one task runs this activity, and no other task runs or waits for any.
    pub fn has_only(&self, activity: Activity) -> bool {
        let mut only = Activities::default();
        only.begin(activity);
        *self.activities.borrow() == only
    }

    /// Returns once `reached` is true. It is checked when an activity ends, and after
    /// [`Tasks::notify`].
    pub async fn until(&self, reached: impl Fn() -> bool) {
        while !reached() {
            self.changed.notified().await;
        }
    }

    pub fn notify(&self) {
        self.changed.notify_all();
    }
}
