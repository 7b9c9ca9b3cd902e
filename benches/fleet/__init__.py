"""The parts of benches/large-mesh."""
