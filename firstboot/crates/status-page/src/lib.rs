//! The status page of a cluster: its data, HTML, JSON and metrics.
