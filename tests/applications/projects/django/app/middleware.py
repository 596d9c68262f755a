import os

import redis
from django.conf import settings
from django.db import InterfaceError, OperationalError
from django.http import HttpResponse
from django.utils.deprecation import MiddlewareMixin

CONNECTION_ERRORS = {"db": (OperationalError, InterfaceError), "redis": redis.ConnectionError}


class ReleaseMiddleware(MiddlewareMixin):
    """Names the release in every response, and the database that a request could not reach."""

    def process_response(self, request, response):
        response["X-Release"] = settings.RELEASE
        return response

    def process_exception(self, request, exception):
        for service, error in CONNECTION_ERRORS.items():
            if isinstance(exception, error):
                return HttpResponse(str(exception), status=503, headers={"X-Unavailable": service})
        return None


class FaultMiddleware(MiddlewareMixin):
    """Lets a test break one replica, with a file in its container."""

    def process_request(self, request):
        return HttpResponse(status=500) if os.path.exists("/app/BROKEN") else None
