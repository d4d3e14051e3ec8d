//! The command line.

use std::path::PathBuf;

use clap::Parser;

/// Controllers and brokers on this machine, speaking Kafka's protocol over loopback sockets.
///
/// Without options the cluster runs until Ctrl-C, with its data in a temporary directory.
#[derive(Debug, Clone, Parser)]
#[command(name = "cluster", version)]
pub struct Args {
    /// How many controllers to start; their ids are 1, 2, …
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    pub controllers: u16,

    /// How many brokers to start; their ids follow those of the controllers. With 0 you can start
    /// other brokers.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u16).range(0..=99))]
    pub brokers: u16,

    /// Keep the data in this directory, and restart the cluster that is there. The default is a
    /// temporary directory.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// Listen on this port and the following ones, controllers first. The default is any free port.
    /// An existing cluster keeps its ports.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_400))]
    pub base_port: Option<u16>,

    /// Fence a broker after this time without a heartbeat. One whose process is gone is fenced at
    /// once.
    #[arg(long, default_value_t = 9000, value_name = "MS", value_parser = clap::value_parser!(u64).range(500..=9000))]
    pub session_timeout_ms: u64,

    /// Demonstrate failovers, check the results, and exit with 0 if all checks have passed.
    #[arg(long)]
    pub tour: bool,

    /// Print a timeline of a broker's start, a new topic and a controlled shutdown, and exit.
    #[arg(long, conflicts_with_all = ["tour", "data_dir"])]
    pub explain: bool,

    /// Print one JSON object per line instead of text.
    #[arg(long)]
    pub json: bool,
}
