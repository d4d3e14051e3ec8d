"""The emulated network, the clusters and the events of `benches/links`."""
