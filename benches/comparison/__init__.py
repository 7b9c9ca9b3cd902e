"""The parts of benches/throughput: servers, workloads, and the table of their results."""
