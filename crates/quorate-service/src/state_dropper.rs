//! Frees copies of the state beside the event loop.
//!
//! A copy may share nothing with the committed state any more. Freeing it then takes as long as the
//! state is large.

use tokio::sync::mpsc;

/// Drops states. The default one does so at once, for the simulator.
#[derive(Clone, Default)]
pub(crate) struct StateDropper(Option<mpsc::UnboundedSender<Box<dyn Send>>>);

impl StateDropper {
    /// Drops one state after the other on a blocking thread of the current tokio runtime. The queue
    /// stays short, because freeing a copy is faster than making it.
    pub(crate) fn in_background() -> StateDropper {
        let (sender, mut states) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(state) = states.recv().await {
                // A panic in the user's `drop` only leaks memory.
                let _ = tokio::task::spawn_blocking(move || drop(state)).await;
            }
        });
        StateDropper(Some(sender))
    }

    pub(crate) fn drop_state(&self, state: impl Send + 'static) {
        if let Some(sender) = &self.0 {
            // If the runtime has ended, the state is dropped here.
            let _ = sender.send(Box::new(state));
        }
    }
}
