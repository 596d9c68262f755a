"""`stack clone`: a new stack with the release and the data of another, which can do no harm."""
