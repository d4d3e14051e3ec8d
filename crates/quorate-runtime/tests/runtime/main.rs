//! The event loop and its listeners, on real threads and sockets.

mod input_times;
mod request_memory;
