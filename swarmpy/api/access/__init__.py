"""Authorization of API requests: the rule for each route, and what handlers get to see."""
