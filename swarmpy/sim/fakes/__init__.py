"""Simulated implementations of the ports, and the machines, kernels and Engines behind them."""
