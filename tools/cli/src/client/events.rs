//! The event loop of all connections to brokers. It needs no io_uring.
//!
//! One thread runs one future, and polls it after each event. So timers and sockets need no wakers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use flowstone_types::Instant;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

use super::connection::{NO_ANSWER, connect};
use super::wire::Wire;

/// TCP repeats its first packet ever more rarely. A new attempt finds a restored link sooner.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// Runs a call of `flowstone_client` to its end, on [`Events::of_thread`].
pub fn block_on<T>(call: impl Future<Output = T>) -> T {
    Events::of_thread().run(call)
}

/// Who uses the connections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It waits for as long as `--timeout` says.
    Command,
    /// It tries again without end, so it gives up on a cut link early.
    Mirror,
}

impl Role {
    pub(super) const fn client_id(self) -> &'static str {
        match self {
            Self::Command => super::CLIENT_ID,
            Self::Mirror => "flowstone-mirror",
        }
    }

    /// Why a request has timed out.
    pub(super) const fn no_answer(self) -> &'static str {
        match self {
            Self::Command => NO_ANSWER,
            Self::Mirror => "no answer in time",
        }
    }
}

/// The sockets and timers of one thread.
pub struct Events {
    pub(super) role: Role,
    started: std::time::Instant,
    wires: RefCell<Vec<Weak<RefCell<Wire>>>>,
    /// The earliest timer that the last poll has waited for.
    next_timer: Cell<Instant>,
    /// Other threads write to it when their work is done.
    doorbell: Arc<OwnedFd>,
    /// See [`Events::avoid`].
    pub(super) avoided: RefCell<BTreeMap<String, String>>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Events {
    /// The events of a mirror.
    pub fn new() -> io::Result<Rc<Self>> {
        Self::with_role(Role::Mirror)
    }

    /// The events of all other commands on this thread.
    pub fn of_thread() -> Rc<Self> {
        thread_local! {
            static EVENTS: Rc<Events> = Events::with_role(Role::Command).expect("a file descriptor is free");
        }
        EVENTS.with(Rc::clone)
    }

    fn with_role(role: Role) -> io::Result<Rc<Self>> {
        Ok(Rc::new(Self {
            role,
            started: std::time::Instant::now(),
            wires: RefCell::default(),
            avoided: RefCell::default(),
            next_timer: Cell::new(Instant::NEVER),
            doorbell: Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?),
        }))
    }

    /// From now on, a connection to one of these addresses fails at once with its cause, and is not retried.
    pub fn avoid(&self, causes: BTreeMap<String, String>) {
        *self.avoided.borrow_mut() = causes;
    }

    /// Runs a future that uses these events.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let (waker, mut future) = (Waker::from(Arc::clone(&woken)), Box::pin(future));
        loop {
            self.next_timer.set(Instant::NEVER);
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return output;
            }
            let is_woken = woken.0.swap(false, Ordering::Relaxed);
            self.wait(if is_woken { Instant(0) } else { self.next_timer.get() });
        }
    }

    /// Waits.
    pub async fn sleep(&self, duration: Duration) {
        let end = self.now().after(duration);
        poll_fn(|_| {
            self.next_timer.update(|next| next.min(end));
            if self.now() >= end { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Moves the bytes of a connection until the result is dropped.
    pub(super) fn watch(&self, wire: Wire) -> Rc<RefCell<Wire>> {
        let wire = Rc::new(RefCell::new(wire));
        self.wires.borrow_mut().push(Rc::downgrade(&wire));
        wire
    }

    /// Polls the future again without waiting for an event.
    pub(super) fn poll_again(&self) {
        self.next_timer.set(Instant(0));
    }

    pub(super) fn now(&self) -> Instant {
        Instant(0).after(self.started.elapsed())
    }

    /// Waits for the first event until `end`, and moves the bytes of all sockets that are ready.
    fn wait(&self, end: Instant) {
        self.wires
            .borrow_mut()
            .retain(|wire| wire.upgrade().is_some_and(|it| it.borrow().failure.is_none()));
        let wires: Vec<_> = self.wires.borrow().iter().filter_map(Weak::upgrade).collect();
        let ready: Vec<bool> = {
            let wires: Vec<_> = wires.iter().map(|wire| wire.borrow()).collect();
            let end = wires.iter().map(|wire| wire.deadline()).fold(end, Instant::min);
            let wait = end.max(self.now()).since(self.now()).min(Duration::from_mins(1));
            let mut fds: Vec<_> =
                wires.iter().map(|wire| PollFd::new(&wire.stream, wire.interest())).collect();
            fds.push(PollFd::new(&self.doorbell, PollFlags::IN));
            // After a signal, nothing is ready.
            let _ =
                poll(&mut fds, Some(&Timespec::try_from(wait).expect("it is at most a minute")));
            fds.iter().map(|fd| !fd.revents().is_empty()).collect()
        };
        if ready[wires.len()] {
            let _ = rustix::io::read(&self.doorbell, &mut [0; 8]);
        }
        for (wire, is_ready) in wires.iter().zip(ready) {
            let (mut wire, now) = (wire.borrow_mut(), self.now());
            if is_ready {
                wire.moved = now;
                let (received, sent) = (wire.receive(), wire.flush());
                wire.note(received.and(sent));
            } else if now >= wire.deadline() {
                wire.failure = Some(self.role.no_answer().to_owned());
            }
        }
    }

    /// Returns the function by which another thread hands over a result, and the future of that result.
    pub fn reply<T: Send>(
        &self,
    ) -> (impl FnOnce(T) + Send + use<T>, impl Future<Output = T> + use<T>) {
        let ((sender, receiver), doorbell) = (mpsc::channel(), Arc::clone(&self.doorbell));
        let reply = move |result: T| {
            drop(sender.send(result));
            let _ = rustix::io::write(&doorbell, &1_u64.to_ne_bytes());
        };
        let result = poll_fn(move |_| match receiver.try_recv() {
            Err(mpsc::TryRecvError::Empty) => Poll::Pending,
            result => Poll::Ready(result.expect("no job panics")),
        });
        (reply, result)
    }

    /// Runs work that blocks on a thread of its own.
    pub(super) async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (reply, result) = self.reply();
        std::thread::Builder::new().spawn(move || reply(work()))?;
        Ok(result.await)
    }

    /// Looks up the name and connects.
    pub(super) async fn connect(&self, address: &str, timeout: Duration) -> io::Result<TcpStream> {
        let timeout = if self.role == Role::Mirror { timeout.min(CONNECT_WITHIN) } else { timeout };
        let address = address.to_owned();
        self.on_thread(move || connect(&address, timeout)).await?
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::path::Path;

    use flowstone_client::Network;
    use flowstone_mirror::race;

    use super::*;
    use crate::client::{Polled, Security};

    const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

    async fn accept(events: &Events, listener: &TcpListener) -> TcpStream {
        listener.set_nonblocking(true).unwrap();
        loop {
            match listener.accept() {
                Ok((stream, _)) => return stream,
                Err(_) => events.sleep(Duration::from_millis(1)).await,
            }
        }
    }

    /// The token endpoint answers on the thread of the events, so a login that blocks this thread gets no answer.
    #[test]
    fn other_work_goes_on_while_a_login_waits_for_its_token() {
        let [broker, issuer] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let module = format!("{PACKAGE}.OAuthBearerLoginModule required");
        let keys = [
            ("security.protocol", "SASL_PLAINTEXT".to_owned()),
            ("sasl.mechanism", "OAUTHBEARER".to_owned()),
            ("sasl.jaas.config", format!("{module} clientId=a clientSecret=b;")),
            (
                "sasl.login.callback.handler.class",
                format!("{PACKAGE}.OAuthBearerLoginCallbackHandler"),
            ),
            (
                "sasl.oauthbearer.token.endpoint.url",
                format!("http://{}", issuer.local_addr().unwrap()),
            ),
        ];
        let keys = keys.map(|(key, value)| (key.to_owned(), value)).into();
        let (events, security) =
            (Events::new().unwrap(), Security::of(&keys, Path::new("")).unwrap());
        let network = Polled { events: Rc::clone(&events), security };
        let address = broker.local_addr().unwrap().to_string();
        let login =
            async { network.connect(&address, Duration::from_mins(1)).await.err().unwrap() };
        let servers = async {
            let (mut of_broker, mut header) = (accept(&events, &broker).await, [0; 12]);
            let of_broker = events.on_thread(move || {
                of_broker.read_exact(&mut header).unwrap();
                let no_apis = [&[0, 0, 0, 12], &header[8..], &[0, 0, 1, 0, 0, 0, 0, 0]].concat();
                of_broker.write_all(&no_apis).unwrap();
                of_broker
            });
            let _open = of_broker.await.unwrap();
            let mut of_issuer = accept(&events, &issuer).await;
            of_issuer.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n").unwrap();
            pending().await
        };
        let failure = events.run(race(login, servers)).to_string();
        assert!(failure.contains("the token endpoint answered with status 401"), "{failure}");
    }
}
