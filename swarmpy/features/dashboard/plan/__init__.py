"""Admission of sign-ins and sign-outs."""
