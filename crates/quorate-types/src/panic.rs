//! Catches panics, so that they end only one task instead of the thread.
//!
//! [`catch_panic`] returns a panic as a [`Panic`], which the caller reports with the name of the
//! task. By default Rust's panic hook prints the panic as well. After [`silence_caught_panics`] it
//! does not, and the [`Panic`] contains the location.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::RefCell;
use std::fmt;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};

const BACKTRACE_HEADING: &str = "\nstack backtrace:\n";

thread_local! {
    /// The panic that the hook has recorded, while this thread is in `catch_panic`.
    static CAUGHT_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// A caught panic: its message and, after [`silence_caught_panics`], its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Panic(String);

impl Panic {
    /// The text without a backtrace, which is for the operator and not for a client.
    pub fn summary(&self) -> String {
        format!("panicked{}", self.0.split(BACKTRACE_HEADING).next().unwrap_or_default())
    }
}

impl fmt::Display for Panic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "panicked{}", self.0)
    }
}

impl std::error::Error for Panic {}

/// Runs `work` and catches its panic.
///
/// After a panic the caller must restore or drop everything that `work` may have changed.
///
/// # Errors
/// The panic.
///
/// ```
/// use quorate_types::catch_panic;
///
/// assert_eq!(catch_panic(|| 6 * 7), Ok(42));
/// let panic = catch_panic(|| panic!("no brokers")).unwrap_err();
/// assert_eq!(panic.to_string(), "panicked: no brokers");
/// ```
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = CAUGHT_PANIC.replace(Some(String::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    let seen = CAUGHT_PANIC.replace(outer).unwrap_or_default();
    result.map_err(|payload| {
        Panic(if seen.is_empty() { format!(": {}", panic_message(&*payload)) } else { seen })
    })
}

/// Disables the panic hook for panics that [`catch_panic`] catches, so that each is reported once.
/// Call it at the start of a program. Other panics are still printed.
pub fn silence_caught_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let is_caught = CAUGHT_PANIC.with_borrow_mut(|caught| {
            let is_caught = caught.is_some();
            if let Some(text) = caught {
                *text = describe_panic(info);
            }
            is_caught
        });
        if !is_caught {
            print(info);
        }
    }));
}

/// The location and the message, and the backtrace if `RUST_BACKTRACE` is set.
fn describe_panic(info: &PanicHookInfo<'_>) -> String {
    let place = info.location().map(|place| format!(" at {place}")).unwrap_or_default();
    let mut text = format!("{place}: {}", panic_message(info.payload()));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text.push_str(&format!("{BACKTRACE_HEADING}{backtrace}"));
    }
    text
}

fn panic_message(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("(no message)")
}
