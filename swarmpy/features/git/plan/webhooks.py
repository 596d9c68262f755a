"""The signatures of webhooks from GitHub, Gitea, Forgejo, GitLab and Bitbucket."""

import hmac
from collections.abc import Mapping


def is_signed(secret: str, headers: Mapping[str, str], body: bytes) -> bool:
    """Return whether a request proves knowledge of the secret. Its body is never read otherwise."""
    signature = hmac.new(secret.encode(), body, "sha256").hexdigest()
    expected = {
        "X-Hub-Signature-256": f"sha256={signature}",
        "X-Hub-Signature": f"sha256={signature}",
        "X-Gitea-Signature": signature,
        "X-Forgejo-Signature": signature,
        "X-Gitlab-Token": secret,
    }
    return bool(secret) and any(
        hmac.compare_digest(headers.get(name, "").encode(errors="replace"), value.encode())
        for name, value in expected.items()
    )
