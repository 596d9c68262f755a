"""The deterministic runtime: event loop, clocks, network and trace."""
