import time

from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.db.migrations.recorder import MigrationRecorder
from django.http import Http404, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404
from redis import Redis
from rq import Queue

from app.models import Note


def home(request):
    return JsonResponse({"schema": MigrationRecorder.Migration.objects.count()})


def note(request, key):
    if request.method == "POST":
        created = Note.objects.create(key=key, attachment=ContentFile(request.body, key))
        Queue(connection=Redis("redis")).enqueue("app.jobs.make_preview", created.attachment.path)
        return HttpResponse(status=201)
    with get_object_or_404(Note, key=key).attachment.open() as file:
        return HttpResponse(file.read())


def preview(request, key):
    if not default_storage.exists(f"{key}.preview"):
        raise Http404
    with default_storage.open(f"{key}.preview") as file:
        return HttpResponse(file.read())


def slow(request, seconds):
    time.sleep(seconds)
    return HttpResponse("done")


def broken(request):
    raise RuntimeError("this page has a bug")
