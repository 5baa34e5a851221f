//! Which log lines the node's process writes. The program owns the logger, so this keeps only the
//! text of the filter, and passes a new one on.

use parking_lot::Mutex;

type Apply = Box<dyn Fn(&str) + Send>;

pub struct LogFilter(Mutex<State>);

struct State {
    text: String,
    /// `None` in a program that does not let its node change the logger.
    apply: Option<Apply>,
}

impl Default for LogFilter {
    fn default() -> Self {
        Self(Mutex::new(State { text: "info".into(), apply: None }))
    }
}

impl LogFilter {
    /// `apply` must not wait.
    pub fn connect(&self, text: String, apply: Apply) {
        *self.0.lock() = State { text, apply: Some(apply) };
    }

    pub fn get(&self) -> String {
        self.0.lock().text.clone()
    }

    /// `text` is a result of [`squall_client::config::parse_log_filter`].
    pub fn set(&self, text: &str) {
        // Before the change, which may silence it.
        log::info!("the log level changes to {text}");
        let mut state = self.0.lock();
        state.text = text.into();
        if let Some(apply) = &state.apply {
            apply(text);
        }
    }
}
