"""Exceptions raised by the `pki` package."""


class PkiError(ValueError):
    """Base class of PKI errors. The message is user-facing."""


class TokenError(PkiError):
    """A join token or unlock key is malformed or not valid for this cluster."""


class WrongClusterError(TokenError):
    """A well-formed token whose digest belongs to another cluster's CA."""


class CsrError(PkiError):
    """The CA rejected a certificate signing request."""


class CertificateError(PkiError):
    """A certificate is invalid, outside its validity period, or for the wrong cluster or role."""


class EncryptionError(PkiError):
    """Decryption failed: wrong key, wrong associated data, or corrupt data."""


class LockedError(EncryptionError):
    """The data key is protected by autolock, and no unlock key was given."""


class WrongUnlockKeyError(EncryptionError):
    """The unlock key is well-formed, but does not open this node's key file."""


class UnknownKeyError(EncryptionError):
    """The data was encrypted with a data key that this node does not have."""
