//! Mail between shards. A mailbox is bounded, and sending never blocks. Shards share nothing else.

use crate::ring;

/// Makes a mailbox for at most `limit` items.
///
/// The mailbox belongs to the shard that first receives from it. Until then it may be moved.
pub fn mailbox<T: Send + 'static>(limit: usize) -> (Mailer<T>, Mailbox<T>) {
    assert!(limit > 0, "a mailbox that holds nothing");
    world!(
        {
            let (mailer, mailbox) = ring::mailbox(limit);
            (Mailer(MailerInner::Ring(mailer)), Mailbox(Inner::Ring(mailbox)))
        },
        {
            let (mailer, mailbox) = crate::sim::mailbox(limit);
            (Mailer(MailerInner::Sim(mailer)), Mailbox(Inner::Sim(mailbox)))
        }
    )
}

/// The sending end. Any thread may hold a clone.
pub struct Mailer<T>(MailerInner<T>);

enum MailerInner<T> {
    Ring(ring::Mailer<T>),
    #[cfg(feature = "sim")]
    Sim(crate::sim::Mailer<T>),
}

/// The receiving end.
pub struct Mailbox<T>(Inner<T>);

enum Inner<T> {
    Ring(ring::Mailbox<T>),
    #[cfg(feature = "sim")]
    Sim(crate::sim::Mailbox<T>),
}

impl<T: Send + 'static> Mailer<T> {
    /// Sends an item. Gives it back if the mailbox is full. If the mailbox is gone, the item is dropped without
    /// an error: its shard has ended, and the process is about to end.
    pub fn send(&self, mail: T) -> Result<(), T> {
        match &self.0 {
            MailerInner::Ring(mailer) => mailer.send(mail),
            #[cfg(feature = "sim")]
            MailerInner::Sim(mailer) => mailer.send(mail),
        }
    }

    /// The number of items that wait.
    pub fn len(&self) -> usize {
        match &self.0 {
            MailerInner::Ring(mailer) => mailer.len(),
            #[cfg(feature = "sim")]
            MailerInner::Sim(mailer) => mailer.len(),
        }
    }

    /// Whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<T> Clone for Mailer<T> {
    fn clone(&self) -> Self {
        Self(match &self.0 {
            MailerInner::Ring(mailer) => MailerInner::Ring(mailer.clone()),
            #[cfg(feature = "sim")]
            MailerInner::Sim(mailer) => MailerInner::Sim(mailer.clone()),
        })
    }
}

impl<T: Send + 'static> Mailbox<T> {
    /// Waits for the next item, in the order of sending. Cancel-safe.
    pub async fn recv(&mut self) -> T {
        each!(&mut self.0, mailbox => mailbox.recv().await)
    }

    /// The next item, if there is one.
    pub fn try_recv(&mut self) -> Option<T> {
        each!(&mut self.0, mailbox => mailbox.try_recv())
    }
}
