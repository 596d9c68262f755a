import redis
from django.conf import settings
from django.db import OperationalError
from django.http import HttpResponse
from django.utils.deprecation import MiddlewareMixin


class ReleaseMiddleware(MiddlewareMixin):
    """Names the release in every response, and the database that a request could not reach."""

    def process_response(self, request, response):
        response["X-Release"] = settings.RELEASE
        return response

    def process_exception(self, request, exception):
        for service, error in (("db", OperationalError), ("redis", redis.ConnectionError)):
            if isinstance(exception, error):
                return HttpResponse(str(exception), status=503, headers={"X-Unavailable": service})
        return None
