"""Real applications, deployed with default settings while a client uses them."""
