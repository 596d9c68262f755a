from django.urls import path

from app import views

urlpatterns = [
    path("", views.home),
    path("notes/<slug:key>", views.note),
    path("previews/<slug:key>", views.preview),
    path("slow/<int:seconds>", views.slow),
    path("broken", views.broken),
]
