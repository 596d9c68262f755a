"""Injectable faults, and the nemesis that schedules them."""
