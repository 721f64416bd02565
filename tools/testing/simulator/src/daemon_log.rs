//! Puts the daemon's log lines into the trace, between the events that led to them.

use std::fmt::{Debug, Write};

use flowstone_runtime::sim::Control;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

struct ToTrace(Control);

impl<S: Subscriber> Layer<S> for ToTrace {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() <= Level::DEBUG {
            let mut line = Line(format!("{}:", event.metadata().level()));
            event.record(&mut line);
            self.0.note(line.0);
        }
    }
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let written = match field.name() {
            "message" => write!(self.0, " {value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
        written.expect("a string takes everything");
    }
}

/// Runs `play`, and notes what the daemon logs meanwhile.
pub fn traced<T>(control: Control, play: impl FnOnce() -> T) -> T {
    tracing::subscriber::with_default(Registry::default().with(ToTrace(control)), play)
}
